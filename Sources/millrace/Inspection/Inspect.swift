// `millrace inspect DIR`: summarizes a data directory without modifying it.
import ArgumentParser
import Engine
import Glibc

struct Inspect: ParsableCommand {
  static let configuration = CommandConfiguration(
    abstract:
      "Summarize a data directory: streams, shards, sizes, write-ahead logs and corruption.",
    discussion: """
      This command does not modify DIR. With a running server, the numbers come from the latest \
      checkpoints and are a few seconds old. If no server is running, the numbers also include \
      records that are still in the write-ahead logs. In that case, the command locks DIR, so a \
      server cannot start until the command finishes.

      The command reports only corruption that it can detect without reading every record: corrupt \
      write-ahead logs that would prevent the server from starting, missing or truncated files, \
      and unreadable databases. Use `millrace verify DIR` to check every record.

      Exit codes: 0 no corruption found; 1 corruption found; 2 DIR could not be inspected; 64 \
      invalid arguments.

      Examples:
        millrace inspect /var/lib/millrace
        millrace inspect --shards /var/lib/millrace
        millrace inspect --json /var/lib/millrace | jq '.streams[] | {name, bytes}'
      """)

  @Argument(help: "Data directory, as passed to `serve --data`.") var dir: String
  @Flag(help: "Print one line per shard instead of one per stream.") var shards = false
  @Flag(help: "Print the result as one JSON object. 64-bit numbers are encoded as strings.")
  var json = false

  func run() throws {
    let inspector = try StoreInspector.opened(dir)
    let inspection = inspector.inspect()
    Console.output(
      json
        ? InspectionJSON.text(inspection, of: dir)
        : InspectionText.text(inspection, of: dir, eachShard: shards))
    if inspection.isDamaged { throw InspectionExit.damaged }
  }
}

extension StoreInspector {
  /// Opens the directory, or prints the error and throws the exit code.
  static func opened(_ directory: String) throws -> StoreInspector {
    do throws(InspectionFailure) {
      return try StoreInspector(directory)
    } catch {
      Console.error("millrace: \(error)\n")
      if ["http://", "https://", "nats://"].contains(where: { directory.hasPrefix($0) }) {
        Console.error("To check a cluster, run `millrace verify --url URL` with a node's URL.\n")
      } else if access(directory, F_OK) == 0, access(directory + "/", F_OK) != 0 {
        Console.error("To check a backup, run `millrace restore`, and then verify the result.\n")
      }
      throw InspectionExit.cannotInspect
    }
  }
}

/// The failure exit codes of `inspect` and `verify`.
enum InspectionExit {
  static let damaged = ExitCode(1)
  static let cannotInspect = ExitCode(2)
}
