// `millrace member`: runs a standalone gossip member and prints its events as JSON lines.
import ArgumentParser
import Glibc
import Membership

struct MemberCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "member",
    abstract: "Run a standalone gossip member and print membership events as JSON lines.",
    discussion: """
      Members discover each other and detect failures within seconds, without a coordinator. The \
      protocol is SWIM with the Lifeguard extensions. Each line on standard output is one event:

        {"event":"joined","member":"n2","at":"2026-01-01T00:00:00.000Z",…}
        {"event":"view","at":"…","id":"0123456789abcdef","members":["n1","n2"]}

      The events `joined`, `suspected` (with a "by" field), `refuted`, `died`, `left` and \
      `updated` each describe one member. A member that restarts produces a new `joined` event \
      with a higher generation (a number that increases with each restart). When no member is \
      suspected, each member prints the same `view` event, which lists all members. If a newer \
      process uses this member's name, this member prints a `superseded` event and exits.

      Without an encryption key, any host that can reach the gossip port can change the member \
      list. To use a key:

        millrace member keys generate --key-file k
        millrace member --id n1 --key-file k
        millrace member --id n2 --key-file k --bind 127.0.0.1:0 --join 127.0.0.1:8421

      On SIGTERM or SIGINT, the member leaves gracefully, so the other members do not report a \
      failure. A second signal exits immediately. SIGHUP reloads the key file and the metadata \
      file. The member also leaves if the reader of its standard output closes the pipe.

      Exit codes: 0 left the cluster; 1 failed to start; 3 superseded; 64 invalid arguments; 130 \
      terminated by a second signal.
      """,
    subcommands: [MemberKeys.self])

  @OptionGroup var options: MemberOptions
  @OptionGroup var keys: MemberKeyOptions

  func run() throws {
    let settings: MemberSettings
    let metadata: Metadata
    do throws(FlagError) {
      settings = try MemberSettings(options, http: keys.http)
      metadata = try MemberSettings.metadata(settings.metadata, file: options.metadataFile)
    } catch {
      Console.error("millrace: \(error)\n")
      throw ExitCode(EX_USAGE)
    }
    var start: MemberStart
    do throws(StartFailure) {
      start = try MemberStart(settings, options, keyFile: keys.keyFile)
    } catch {
      Console.error("millrace: \(error)\n")
      throw ExitCode(EXIT_FAILURE)
    }
    start.setup.metadata = metadata
    MemberProcess.run(start)
  }
}
