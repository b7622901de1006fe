// Finds the erasure lists for `millrace restore`, and applies them to the restored store.
import BucketControl
import CLI
import Engine
import NIOCore
import Wire

/// The lists are opened before anything is restored, so a corrupt file changes nothing.
struct RestoredErasures {
  struct Failure: Error, CustomStringConvertible { let description: String }

  private static let fileBytesMax = 1 << 30

  private var file: (path: String, list: ExportedErasures)?
  var bucket: (reader: BucketReader, key: SnapshotKey)?
  /// The reason that the bucket's settings cannot be used.
  var bucketFailure: String?

  init(file path: String?) throws {
    guard let path else { return }
    do {
      let bytes = try SmallFile.read(path, bytesMax: Self.fileBytesMax)
      var buffer = ByteBuffer(bytes: bytes)
      if bytes.starts(with: "\u{FEFF}".utf8) { buffer.moveReaderIndex(forwardBy: 3) }
      file = (path, try ExportedErasures(JSONValue.parse(buffer)))
    } catch let error as FileFault {
      throw Failure(description: "--erasure-list: cannot read \(path): \(error.displayText)")
    } catch let error as JSONFault {
      throw Failure(
        description: "--erasure-list: \(path) is truncated, or is not JSON: \(error). Copy or "
          + "export the list again.")
    } catch {
      throw Failure(description: "--erasure-list: \(path): \(error)")
    }
  }

  /// Applies the lists to a directory that was unpacked from an archive.
  func apply(to directory: String, isForCluster: Bool) async throws -> ErasureReport {
    guard file != nil || bucket != nil || bucketFailure != nil else { return ErasureReport() }
    let catalog: RestoredCatalog
    do throws(MigrationFailure) {
      catalog = try RestoredCatalog(directory: directory)
    } catch {
      // The verification that follows reports the corruption, and fails the command.
      return ErasureReport(warnings: ["No erasure was applied, because \(error.reason)."])
    }
    catalog.isForCluster = isForCluster
    let report = try await apply(to: catalog)
    try await catalog.save(to: directory)
    return report
  }

  private func apply(to catalog: RestoredCatalog) async throws -> ErasureReport {
    var (archived, reason) = (ArchivedErasures?.none, bucketFailure)
    if let bucket, let identity = catalog.tierIdentity {
      do {
        archived = try await ArchivedErasures.read(
          for: identity, except: catalog.listedKeys, in: bucket.reader, key: bucket.key)
      } catch {
        reason = "\(error)"
      }
    } else if bucket != nil {
      reason = "the backup was taken before the store used a bucket"
    }
    var report = try await replay(archived, in: catalog)
    if let reason {
      report.warnings.append("The erasure list in the bucket was not read: \(reason)")
    }
    return report
  }

  /// - Parameter archived: Nil if the bucket was not read.
  func replay(_ archived: ArchivedErasures?, in catalog: RestoredCatalog) async throws
    -> ErasureReport
  {
    let replay: ErasureReplay
    do {
      replay = try await catalog.replay(archived: archived?.erasures ?? [], exported: file?.list)
    } catch let error as InvalidErasureList {
      throw Failure(description: "--erasure-list: \(error)")
    }
    guard replay.excess == 0 else {
      let remedy =
        catalog.isForCluster
        ? "Restore with --data, let a server complete the erasures, and run `millrace migrate`."
        : "Restore without the list, and repeat `millrace erasures apply FILE` until it succeeds, "
          + "before you let clients in."
      throw Failure(
        description:
          "\(replay.excess) erasures exceed their resource's limit of pending keys. \(remedy)")
    }
    var report = ErasureReport(warnings: (archived?.warnings ?? []) + replay.warnings)
    report.applied = replay.applied
    if archived != nil { report.sources.append("the bucket") }
    if let file {
      report.sources.append("\(file.path) (exported at \(RFC3339.text(file.list.exportedAt)))")
    }
    return report
  }
}

extension RestoreCommand {
  func openErasureList() throws -> RestoredErasures {
    do { return try RestoredErasures(file: erasureList) } catch {
      throw failure("\(error)\nNothing was restored.")
    }
  }

  /// Empties the directory after a failure, because a server on it would serve erased records.
  func apply(_ lists: RestoredErasures, to directory: String, isForCluster: Bool) async throws
    -> ErasureReport
  {
    do {
      let report = try await lists.apply(to: directory, isForCluster: isForCluster)
      try RestoredDirectory(directory).finish()
      return report
    } catch {
      let isEmpty = (try? RestoredDirectory(directory).clear()) != nil
      throw failure("\(error)\n" + (isEmpty ? "Nothing was restored." : "Delete \(directory)."))
    }
  }

  /// An unusable bucket does not prevent the restore of an archive, because the server reads the bucket's list too.
  func openErasureLists() throws -> RestoredErasures {
    var erasures = try openErasureList()
    guard !tier.given.isEmpty || Environment.all["MILLRACE_TIER_URL"] != nil else {
      return erasures
    }
    let settings = try TierSettings.load(tier.given)
    do {
      guard let client = try settings.connect() else { return erasures }
      let key = try SnapshotKey.load(
        settings.keyFile, hint: "Pass the key file that the server used.")
      erasures.bucket = (BucketReader(client, on: ThreadExecutor(name: "bucket")), key)
    } catch {
      erasures.bucketFailure = "\(error)"
    }
    return erasures
  }
}
