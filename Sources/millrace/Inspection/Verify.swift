// `millrace verify`: reads an entire data directory or cluster and verifies every checksum.
import ArgumentParser
import CLI
import Engine
import Glibc
import Wire

struct Verify: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    abstract: "Read all data in a data directory or a cluster and verify every checksum.",
    discussion: """
      The command checks the segment files that store the records, the write-ahead logs, the \
      checkpoints and the catalog. It also checks that these are consistent with each other and \
      with the files on disk. For each corrupt region, it reports the file, the byte position and \
      the lost records. It does not modify DIR.

      With a running server, the command skips the write-ahead logs because they change \
      constantly; the server checks them at startup. All other data is checked as of the latest \
      checkpoints. If no server is running, the command locks DIR, so a server cannot start until \
      the command finishes. Segment index files are not checked, because the server validates them \
      and rebuilds them when necessary.

      With --tier-url, the command also downloads and verifies the objects of tiered streams.

      An incomplete write at the end of a log after a crash is not corruption, because that write \
      was never acknowledged.

      With --url or --profile instead of DIR, the command verifies a running cluster, which \
      requires the scope `admin`. The owner of each shard and journal reads its records from NATS \
      and the bucket, and checks that another node could take it over. Requests are served as usual.

      Exit codes: 0 no corruption found; 1 corruption found; 2 DIR, the bucket or the cluster \
      could not be inspected; 64 invalid arguments.

      Examples:
        millrace verify /var/lib/millrace
        millrace verify --json --quiet /backup/millrace | jq '.findings'
        millrace verify --url http://10.0.0.7:8420
      """)

  @Argument(help: "Data directory, as passed to `serve --data`.") var dir: String?
  @Flag(help: "Print the result as one JSON object. 64-bit numbers are encoded as strings.")
  var json = false
  @Flag(name: .shortAndLong, help: "Do not print progress on standard error.") var quiet = false
  @OptionGroup(title: "Object storage") var tier: SettingFlags<TierAccessSettings>
  @Flag(help: "In a cluster, do not download the records that are only in the bucket.")
  var skipBucket = false
  @OptionGroup var cluster: ClusterClientOptions

  func validate() throws {
    guard (dir != nil) != cluster.isGiven else {
      throw ValidationError(
        "Specify either a data directory, or a cluster with --url or --profile.")
    }
    if dir == nil, !tier.given.isEmpty {
      throw ValidationError("A cluster uses its own bucket settings, so omit the --tier-* flags.")
    }
    if dir != nil, skipBucket { throw ValidationError("--skip-bucket applies only to a cluster.") }
  }

  func run() async throws {
    guard let dir else {
      return try ClusterVerification.run(
        ClusterClient(cluster, isOperation: false), includesBucket: !skipBucket, json: json,
        isQuiet: quiet)
    }
    let settings = try TierSettings.load(tier.given)
    let inspector = try StoreInspector.opened(dir)
    var progress = Progress(isQuiet: quiet)
    var verification = inspector.verify { done, total in progress.show(done, total) }
    var bucketError: (any Error)?
    do {
      if let client = try settings.connect() {
        let bucket = BucketReader(client, on: ThreadExecutor(name: "bucket"))
        try await inspector.verifyObjects(in: bucket, &verification) { progress.show($0, $1) }
      }
    } catch {
      bucketError = error
    }
    progress.end()
    Console.output(
      json
        ? InspectionJSON.text(verification, of: dir)
        : InspectionText.text(verification, of: dir))
    if let bucketError { Console.error("millrace: cannot check the bucket: \(bucketError)\n") }
    if verification.isDamaged { throw InspectionExit.damaged }
    if bucketError != nil { throw InspectionExit.cannotInspect }
  }
}

/// Reports progress on standard error. It updates one line on a terminal, and otherwise prints a line every five
/// seconds.
struct Progress {
  private let isQuiet: Bool
  private let isTerminal = isatty(STDERR_FILENO) == 1
  private let clock = SystemTime()
  private let started: Duration
  private var last: Duration
  private var hasPrinted = false

  init(isQuiet: Bool) {
    self.isQuiet = isQuiet
    started = clock.monotonic
    last = started
  }

  /// - Parameter total: Nil if the total is unknown.
  mutating func show(_ done: Int, _ total: Int?) {
    show(
      total.map { total in
        let percent = total == 0 ? 100 : done * 100 / total
        return "\(percent) %, \(ByteCount.readable(done)) of \(ByteCount.readable(total))"
      } ?? ByteCount.readable(done))
  }

  mutating func show(_ text: @autoclosure () -> String) {
    let now = clock.monotonic
    guard !isQuiet, now - last >= (isTerminal ? .milliseconds(200) : .seconds(5)) else { return }
    last = now
    hasPrinted = true
    Console.error(isTerminal ? "\r\u{1b}[K\(text())" : "\(text())\n")
  }

  func end() {
    if hasPrinted, isTerminal { Console.error("\r\u{1b}[K") }
  }
}
