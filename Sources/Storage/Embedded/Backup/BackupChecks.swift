// Verifies the files that a backup copies. Each function blocks and returns the corruption that it found.
import NIOCore
import StorageCore
import Wire

package enum BackupChecks {
  /// Checks every frame of a segment. Corruption of records below `earliest` is ignored, because they are trimmed.
  /// - Parameter file: nil if the file is missing.
  package static func check(
    _ segment: SegmentCheckpoint, in file: (any DiskFile)?, earliest: Offset
  )
    -> [Corruption]
  {
    func corruption(at position: Int, _ reason: String, before end: Offset) -> Corruption {
      Corruption(
        file: SegmentFiles.records(segment.shard, segment.baseOffset), position: position,
        reason: reason, shard: segment.shard, offset: Offset(max(end.rawValue, 1) - 1))
    }
    var found = [corruption(at: 0, "the file is missing", before: segment.endOffset)]
    if let file {
      var check = SegmentCheck(segment, in: file)
      do {
        try check.run { _ in }
        found = check.damages.map { damage in
          let last = Offset(max(damage.lost.upperBound.rawValue, 1) - 1)
          let lost = "; records \(damage.lost.lowerBound) to \(last) cannot be read"
          return damage.lost.isEmpty
            ? corruption(at: damage.position, damage.reason, before: damage.lost.upperBound + 1)
            : corruption(at: damage.position, damage.reason + lost, before: damage.lost.upperBound)
        }
      } catch {
        found = [corruption(at: 0, "\(error)", before: segment.endOffset)]
      }
    }
    return found.filter { $0.offset >= earliest }
  }

  /// Checks the structure of the SQLite database at `path`, which is a copy of `file`.
  package static func check(database path: String, copyOf file: String) -> [Corruption] {
    let reason: String?
    do throws(MetaError) {
      let database = try SQLiteDatabase(path: path, readOnly: true)
      defer { database.close() }
      reason = try database.integrityErrors().first
    } catch {
      reason = "\(error)"
    }
    return reason.map { [Corruption(file: file, position: 0, reason: $0)] } ?? []
  }

  package static func checkManifest(on disk: any Disk) -> [Corruption] {
    do {
      _ = try StoreManifest.read(disk)
      return []
    } catch .foreign(let file, let reason), .mismatched(let file, let reason) {
      return [Corruption(file: file, position: 0, reason: reason)]
    } catch {
      return []  // An I/O error fails the backup when the file is copied.
    }
  }

  /// Checks that the copies of a lane's log files contain every commit group after `checkpointed`.
  package static func checkLogs(
    of lane: LaneSnapshot, after checkpointed: UInt64, on disk: any Disk
  )
    throws(DiskError) -> [Corruption]
  {
    var expected = checkpointed + 1
    for log in lane.logs.ordered(by: { $0.last < $1.last }) where log.last >= expected {
      let file = try disk.open(BackupFiles.log(lane.number, slot: log.slot), create: false)
      defer { file.close() }
      var bytes = ByteBuffer()
      _ = try file.paced(by: lane.pacer).read(at: 0, count: try file.size(), into: &bytes)
      var failure = (position: 0, defect: GroupHeader.Defect.noHeader)
      for position in stride(from: 0, to: bytes.writerIndex, by: lane.blockBytes) {
        guard expected <= log.last,
          let header = GroupHeader(in: bytes, at: position, lane: lane.number, salt: lane.salt)
        else { continue }
        if header.sequence == expected {
          if let defect = header.defect(in: bytes, at: position, block: lane.blockBytes) {
            failure = (position, defect)
            break
          }
          expected += 1
        }
        if header.sequence == expected - 1 {
          failure.position =
            position
            + GroupHeader.groupBytes(payloadBytes: header.payloadBytes, block: lane.blockBytes)
        }
      }
      guard expected > log.last else {
        let path = LaneFiles.log(lane.number, slot: log.slot)
        return [
          Corruption(file: path, position: failure.position, reason: failure.defect.description)
        ]
      }
    }
    return []
  }
}
