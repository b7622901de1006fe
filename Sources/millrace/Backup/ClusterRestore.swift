// `millrace restore --to`: restores an archive to a temporary directory, and migrates that to an empty cluster.
import BucketControl
import Engine
import Glibc
import NIOCore
import Wire

extension RestoreCommand {
  func restore(_ archive: String, to target: MigrationTarget) async throws {
    let lists = try openErasureLists()
    do {
      try await target.checkIsUnused()
      let scratch = try ScratchDirectory(
        in: scratch ?? Environment.all["TMPDIR"] ?? "/var/tmp", for: target.location)
      defer { scratch.remove() }
      scratch.removeIfInterrupted()
      if !quiet { Console.error("Unpacking and verifying the archive in \(scratch.data).\n") }
      let unpacked = try unpack(archive, to: scratch.data)
      try await migrate(scratch.data)
      let verification = verify(scratch.data)
      try await checkBucket(of: verification, lists, in: scratch.data)
      if let verification, verification.isDamaged {
        throw MigrationFailure(
          "the backup contains corrupt data.\n"
            + InspectionText.text(verification, of: scratch.data).dropLast(),
          "Nothing was restored. Use an earlier backup. Or restore this one with --data, trim the "
            + "corrupt records, and then run `millrace migrate`.")
      }
      var erasures = try await apply(lists, to: scratch.data, isForCluster: true)
      let job = try await MigrationJob(scratch.data, to: target, archive: "-\(unpacked.checksum)")
      try saveConnectorKey(from: scratch, isUsed: job.plan.connectors > 0)
      Console.output(job.summary)
      let backup = "the backup taken at \(RFC3339.text(unpacked.time))"
      let (outcome, total) = try await job.run(origin: backup, isQuiet: quiet)
      await job.close()
      if case .wasMoved = outcome, erasures.applied > 0 {
        erasures.applied = 0
        erasures.warnings.append(
          "An earlier run had finished, so this one changed nothing. If that run lacked the "
            + "erasure list, run `millrace erasures apply FILE` before you let clients in.")
      }
      Console.output("Restored \(backup) to \(target.location): \(total).\n")
      Console.output("\(erasures.text)\n\n")
      let key = connectorKey ?? "the output of `tar -xOf ARCHIVE connector.key`"
      Console.output(
        job.instructions(Self.effects, connectorKey: scratch.connectorKey == nil ? nil : key))
    } catch let error as MigrationFailure {
      throw failure("\(error.reason)\n\(error.remedy)")
    }
  }

  /// Never replaces a key, which may be the only one that decrypts another cluster's connectors.
  private func saveConnectorKey(from scratch: ScratchDirectory, isUsed: Bool)
    throws(MigrationFailure)
  {
    guard let path = connectorKey else { return }
    guard let key = scratch.connectorKey else {
      guard isUsed, access(path, F_OK) != 0 else { return }
      throw MigrationFailure(
        "--connector-key: the archive has connectors but not their key, and \(path) does not exist",
        "Nothing was restored. Copy the original servers' --connector-key file there, or omit the "
          + "option.")
    }
    let bytes = Array(key.readableBytesView)
    let file = open(path, access(path, F_OK) == 0 ? O_RDONLY : O_RDWR | O_CREAT | O_EXCL, 0o600)
    defer { close(file) }
    var found = [UInt8](repeating: 0, count: 4096)
    let count = read(file, &found, found.count)
    guard count > 0 || write(file, bytes, bytes.count) == bytes.count && fsync(file) == 0 else {
      throw MigrationFailure(
        "--connector-key: cannot write \(path)",
        "Nothing was restored. Choose a new file in a writable directory.")
    }
    guard isUsed, count > 0, found[..<count].filter({ $0 > 32 }) != bytes.filter({ $0 > 32 }) else {
      return
    }
    throw MigrationFailure(
      "--connector-key: \(path) has another key than the archive",
      "Nothing was restored. Choose a new file, or omit the option if the original servers "
        + "used this key."
    )
  }
}

/// Its name depends only on the target, so that the next attempt removes what a killed one has left behind.
private struct ScratchDirectory {
  let disk: PosixDisk
  private let path: String
  var data: String { "\(path)/data" }
  var connectorKey: ByteBuffer? { try? disk.contents(of: "data/connector.key") }

  init(in parent: String, for location: NATSLocation) throws(MigrationFailure) {
    let hash = Array(location.description.utf8).withUnsafeBytes { CRC32C.checksum($0) }
    let path = "\(parent)/millrace-restore-\(geteuid())-\(String(hash, radix: 16))"
    self.path = path
    let remedy = "Set --scratch to a directory that has room for the unpacked archive."
    mkdir(parent, 0o700)
    guard mkdir(path, 0o700) == 0 || errno == EEXIST else {
      throw MigrationFailure("cannot create \(path): \(String(cString: strerror(errno)))", remedy)
    }
    var status = stat()
    guard lstat(path, &status) == 0, status.st_uid == geteuid(), status.st_mode & S_IFMT == S_IFDIR
    else {
      throw MigrationFailure("\(path) is not a directory of this user", remedy)
    }
    do {
      let disk = try PosixDisk(path, access: .exclusive)
      try disk.remove("data")
      self.disk = disk
    } catch StoreOpenError.locked {
      throw MigrationFailure("another restore to this cluster is running", "Wait for it to finish.")
    } catch {
      throw MigrationFailure("cannot use \(path): \(error)", remedy)
    }
  }

  /// The unpacked archive is large and contains secrets.
  func removeIfInterrupted() {
    let signals = Signals.pipe()
    ThreadExecutor(name: "signals").execute {
      var signal: UInt8 = 0
      while read(signals, &signal, 1) != 1 || signal == SIGHUP {}
      // The other thread may still be creating files.
      for _ in 0..<100 where access(path, F_OK) == 0 { remove() }
      _exit(128 + CInt(signal))
    }
  }

  func remove() {
    for name in ["data", "lock"] { try? disk.remove(name) }
    rmdir(path)
  }
}
