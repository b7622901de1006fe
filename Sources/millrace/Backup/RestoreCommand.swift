// `millrace restore`: creates a data directory or a cluster from a backup or a bucket.
import ArgumentParser
import BucketControl
import Engine
import Glibc
import Wire

struct RestoreCommand: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "restore",
    abstract: "Restore a backup or a bucket into a new data directory or cluster.",
    discussion: """
      ARCHIVE is a backup from `millrace backup` or GET /v1/backup, which may be compressed with \
      gzip. DIR must be empty, and is \
      created if it does not exist. When you run the command as root, the restored files belong to \
      the owner of DIR. If the archive is truncated or corrupt, nothing is restored.

      A server that you start on the restored directory behaves like the original: it delivers \
      webhooks and runs connectors, unless you start it with --rehearse.

      With --to, the command restores the backup of a server or a cluster into a cluster NAME that \
      no node has used. If it is interrupted, run it again. Nodes cannot start until it has \
      finished.

      The command then verifies the restored data. If the data was already corrupt when the backup \
      was taken, the command lists the corruption and keeps DIR.

      If the backup has tiered streams, pass the server's --tier-* settings. The command checks \
      that the bucket still has their records, and restores nothing otherwise.

      The command repeats the erasures that were made after the backup. It finds them in the file \
      given with --erasure-list, and in the bucket if you pass the server's --tier-* settings.

      With --from, the command rebuilds a lost server from the latest catalog snapshot in its \
      bucket, and lists what was lost. The records stay in the bucket, which is only read. Records \
      that were not uploaded are lost, so prefer a backup if it is more recent.

      Exit codes: 0 the backup was restored; 1 the restore failed, or the data is corrupt; \
      64 invalid arguments.

      Examples:
        curl -sSf localhost:8420/v1/backup -o backup.tar
        millrace restore backup.tar --data /var/lib/millrace
        millrace restore backup.tar --to nats://nats-1/prod2
        zstd -dc backup.tar.zst | millrace restore - --data ./copy
        millrace restore --from s3://history/prod --tier-key-file tier.key --dry-run
      """)

  @Argument(help: ArgumentHelp("Backup archive, or - for standard input.")) var archive: String?
  @Option(help: ArgumentHelp("Data directory to create.", valueName: "DIR")) var data: String?
  @Option(
    help: ArgumentHelp(
      "Store of a new cluster, instead of --data. Defaults to MILLRACE_STORE.",
      valueName: "nats://HOST:PORT,…/NAME"))
  var to: String?
  @Option(
    help: ArgumentHelp(
      "With --to: where to unpack the archive. Defaults to TMPDIR or /var/tmp.", valueName: "DIR"))
  var scratch: String?
  @Option(
    help: ArgumentHelp(
      "With --to: file to create with the archive's connector key.", valueName: "PATH"))
  var connectorKey: String?
  @Option(
    help: ArgumentHelp(
      "File from `millrace erasures export`, whose erasures are applied.", valueName: "FILE"))
  var erasureList: String?
  @Flag(help: "Restore an archive even if its tiered records are not found in the bucket.")
  var force = false
  @Flag(name: .shortAndLong, help: "Do not print progress on standard error.") var quiet = false
  @Option(
    help: ArgumentHelp(
      "Bucket to restore from, instead of an archive.", valueName: "s3://BUCKET/PREFIX"))
  var from: String?
  @Option(
    help: ArgumentHelp(
      "With --from: a store ID or a snapshot's name. STORE+deleted includes deleted uploads.",
      valueName: "NAME"))
  var snapshot: String?
  @Flag(help: "With --from: list what would be lost, and write nothing.") var dryRun = false
  @Flag(help: "With --from: print the result as one JSON object.") var json = false
  @OptionGroup(title: "Object storage") var tier: SettingFlags<TierAccessSettings>
  @OptionGroup(title: "NATS connection") var nats: SettingFlags<NATSConnectionSettings>
  @OptionGroup(title: "Pools") var pools: SettingFlags<MigrationPoolSettings>

  func validate() throws {
    guard (archive == nil) != (from == nil), archive?.hasPrefix("s3://") != true else {
      throw ValidationError("Specify either a backup archive or --from s3://BUCKET/PREFIX.")
    }
    guard from != nil || (snapshot == nil && !dryRun && !json) else {
      throw ValidationError("--snapshot, --dry-run and --json require --from.")
    }
    if data?.hasPrefix("nats://") == true {
      throw ValidationError("--data takes a directory. Use --to for the store of a cluster.")
    }
    let hasStore = to != nil || Environment.all["MILLRACE_STORE"]?.hasPrefix("nats://") == true
    if archive != nil, data == nil, hasStore { return }
    guard data != nil || dryRun || to != nil else {
      throw ValidationError(
        "Missing expected argument '--data <DIR>', or '--to <URL>' for a cluster")
    }
    guard to == nil, scratch == nil, connectorKey == nil, nats.given.isEmpty, pools.given.isEmpty
    else {
      throw ValidationError(
        "--to and the other options for a cluster cannot be combined with --data or --from.")
    }
  }

  func run() async throws {
    if let archive, let data { try await restore(archive, to: data) }
    if let archive, data == nil { try await restore(archive, to: MigrationTarget(to, nats, pools)) }
    guard let from else { return }
    try await restore(fromBucket: from)
  }

  static let effects = """
    Cursors beyond the end of the backup and earlier ack IDs will be rejected.
    Records and streams that have expired since the backup are deleted when the server starts. To \
    read them, or to extend their retention first, start it with --rehearse.
    Warning: secrets that were rotated since the backup are valid again, and so are revoked tokens \
    unless an erasure list has repeated that. Check `millrace tokens list` before clients connect.
    """

  /// A directory with corrupt data is kept, because it may be the only copy.
  private func restore(_ archive: String, to data: String) async throws {
    let lists = try openErasureLists()
    let unpacked = try unpack(archive, to: data)
    try await migrate(data)
    let verification = verify(data)
    try await checkBucket(of: verification, lists, in: data)
    let erasures = try await apply(lists, to: data, isForCluster: false)
    Console.output(
      """
      Restored the backup taken at \(RFC3339.text(unpacked.time)) to \(data) \
      (\(ByteCount.readable(unpacked.bytes))).
      Next, run `millrace verify \(data)` to check the data, then `millrace serve --data \(data)`.
      \(Self.effects)
      \(erasures.text)

      """)
    guard let verification else { return }
    if verification.tieredRecords > 0 {
      Console.output(
        """
        \(verification.tieredRecords) records are in the bucket, and were not downloaded. Pass the \
        original --tier-* settings to `verify` and `serve`. Add --tier-take-over to replace the \
        old server, or --rehearse for a trial.

        """)
    }
    guard verification.isDamaged else { return }
    throw failure(
      """
      the backup contains corrupt data. It was restored to \(data) so that you can recover the \
      intact records. Use an earlier backup if you have one.
      \(InspectionText.text(verification, of: data).dropLast())
      """)
  }

  /// Empties the directory and fails, unless the bucket has the records that the backup refers to.
  func checkBucket(of verification: StoreVerification?, _ lists: RestoredErasures, in data: String)
    async throws
  {
    guard !force, let verification, verification.tieredRecords > 0 else { return }
    let subject = "the backup refers to \(verification.tieredRecords) records in a bucket"
    var reason =
      lists.bucketFailure.map { "\(subject), which cannot be used: \($0)" }
      ?? "\(subject). Pass the server's --tier-* settings, so that they can be checked."
    if let bucket = lists.bucket?.reader {
      do {
        let missing = try await verification.countMissingRecords(in: bucket)
        guard missing > 0 else { return }
        reason =
          "\(subject), which lacks \(missing) of them. Objects are deleted --tier-delete-after "
          + "their trim or deletion, so use a more recent backup, or check --tier-url."
      } catch {
        reason = "\(subject), which cannot be read: \(error)"
      }
    }
    try? RestoredDirectory(data).clear()
    throw failure(
      "\(reason)\nNothing was restored. To restore the backup although those records may be "
        + "unreadable, add --force.")
  }

  func unpack(_ archive: String, to data: String) throws -> (
    time: Timestamp, bytes: Int, checksum: UInt32
  ) {
    let input: BackupInput
    do throws(BackupInput.Failure) {
      input = try BackupInput(archive)
    } catch {
      throw failure(error.reason)
    }
    let isNew = access(data, F_OK) != 0
    switchToOwner(of: data)
    var progress = Progress(isQuiet: quiet)
    do throws(RestoreFailure) {
      var restorer = try BackupRestorer(input.descriptor, to: data) {
        progress.show($0, input.size)
      }
      do throws(RestoreFailure) {
        try restorer.run()
      } catch {
        progress.end()
        throw error
      }
      progress.end()
      return (restorer.time, restorer.bytes, restorer.checksum)
    } catch {
      if isNew {
        unlink("\(data)/lock")
        rmdir(data)
      }
      if case .cutOff = error, let reason = input.failure {
        throw failure(message(.unreadable(reason), data))
      }
      throw failure(message(error, data))
    }
  }

  /// Converts an unpacked archive to the latest format, and removes one that has a newer format.
  func migrate(_ data: String) async throws {
    do {
      try await Migrations.apply(toDirectory: data, time: SystemTime()) { [quiet] message in
        if !quiet { Console.error("millrace: \(message)\n") }
      }
    } catch CatalogLoadError.newerFormat(let version) {
      try? RestoredDirectory(data).clear()
      throw failure("\(CatalogLoadError.newerFormat(version)).\nNothing was restored.")
    } catch {
      // The verification reports any corruption, and a server repeats the migration.
      Console.error("millrace: warning: the restored data was not migrated: \(error)\n")
    }
  }

  /// The archive's checksum only proves that it is what the server sent. A backup can still contain corrupt data, for
  /// example if it was taken with --allow-corrupt.
  func verify(_ data: String) -> StoreVerification? {
    let inspector: StoreInspector
    do throws(InspectionFailure) {
      inspector = try StoreInspector(data)
    } catch {
      Console.error("millrace: warning: the restored data was not verified: \(error)\n")
      return nil
    }
    var progress = Progress(isQuiet: quiet)
    let verification = inspector.verify { done, total in progress.show(done, total) }
    progress.end()
    return verification
  }

  func failure(_ reason: String) -> ExitCode {
    Console.error("millrace: \(reason)\n")
    return ExitCode(EXIT_FAILURE)
  }

  /// When run as root, switches to the owner of the directory, so that the service's user owns the files.
  func switchToOwner(of data: String) {
    var status = stat()
    guard geteuid() == 0, stat(data, &status) == 0, status.st_uid != 0 else { return }
    _ = setegid(status.st_gid)
    _ = seteuid(status.st_uid)
  }

  func message(_ failure: RestoreFailure, _ data: String) -> String {
    let source = archive.flatMap { $0 == "-" ? nil : $0 } ?? "the archive"
    let unchanged = "Nothing was restored."
    switch failure {
    case .directory(.disk(let error)) where error.kind == .full:
      return """
        no space is left in \(data).
        \(unchanged) Set \(self.data == nil ? "--scratch" : "--data") to a directory that has room \
        for the uncompressed archive.
        """
    case .directory(let error): return "\(StartFailure(error, data: data))"
    case .notEmpty:
      return """
        \(data) is not empty.
        Nothing was changed. A backup can only be restored into an empty directory. Choose another \
        directory, or move the existing files away.
        """
    case .cutOff(let bytes):
      return """
        \(source) is truncated after \(bytes) bytes, or is not a Millrace backup.
        \(unchanged) Check that you specified the right file, and that the backup finished and was \
        copied completely.
        """
    case .foreign(let byte):
      return """
        \(source) is not in a backup format that this version supports (at byte \(byte)).
        \(unchanged) Create a backup with `millrace backup` or GET /v1/backup. To extract other \
        tar archives, use `tar x`.
        """
    case .damaged:
      return """
        \(source) is corrupt: its checksum does not match.
        \(unchanged) Copy it again, or use another backup. To find out which data is corrupt, \
        extract it with `tar x` and run `millrace verify`.
        """
    case .unreadable(let reason): return "cannot read \(source): \(reason)\n\(unchanged)"
    }
  }
}
