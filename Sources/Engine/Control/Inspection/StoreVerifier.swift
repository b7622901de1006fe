// Reads a whole data directory and verifies the checksums of its databases, write-ahead logs and segments.
import Wire

extension StoreInspector {
  /// - Parameter progress: Called repeatedly with the segment bytes read so far and their total.
  package func verify(progress: (_ done: Int, _ total: Int) -> Void) -> StoreVerification {
    var verification = StoreVerification()
    verification.server = server
    let catalog = loadCatalog(&verification.findings)
    verification.shardNames = catalog?.shardNames ?? [:]
    checkDatabase(DatabaseCopies.catalog, &verification.findings)
    verification.tiers = loadTiers(catalog, &verification.findings)
    let lanes = loadLanes(catalog, &verification.findings)
    for lane in lanes {
      checkDatabase(DatabaseCopies.checkpoint(lane.number), &verification.findings)
    }
    let shards = lanes.flatMap(\.order)
    checkShards(shards, catalog, &verification.findings)
    let total = shards.reduce(0) { $0 + $1.segments.reduce(0) { $0 + $1.bytes } }
    var done = 0
    var missing: [SegmentCheckpoint] = []
    progress(0, total)
    for shard in shards {
      verification.logFrames += shard.recent.count
      for segment in shard.segments {
        let before = done
        check(segment, earliest: shard.earliest, &verification, &missing) { bytes in
          done += bytes
          progress(done, total)
        }
        // Unreadable bytes also count as progress.
        done = before + segment.bytes
      }
    }
    progress(total, total)
    verification.findings += confirmed(missing)
    return verification
  }

  private func checkDatabase(_ name: String, _ findings: inout [StoreFinding]) {
    // A database that failed to load has already been reported.
    guard !findings.contains(where: { $0.file == name }) else { return }
    do throws(MetaError) {
      let database = try SQLiteDatabase(path: try databasePath(name), readOnly: true)
      defer { database.close() }
      findings += try database.integrityErrors().map { .damage(name, $0) }
    } catch {
      findings.append(.damage(name, "the database cannot be checked: \(error)"))
    }
  }

  /// Checks that each shard's segments are contiguous up to the start of the write-ahead log.
  private func checkShards(
    _ shards: [ShardLog], _ catalog: CatalogContents?, _ findings: inout [StoreFinding]
  ) {
    let live = catalog?.liveShards
    for shard in shards {
      if let live, !live.contains(shard.id) {
        findings.append(
          .note(
            SegmentFiles.directory(shard.id),
            "this shard belongs to a deleted resource; the server removes it at the next start"))
      }
      let directory = SegmentFiles.directory(shard.id)
      for (one, other) in zip(shard.segments, shard.segments.dropFirst())
      where one.endOffset != other.baseOffset {
        findings.append(
          .damage(
            directory,
            "a segment ends at offset \(one.endOffset), but the next one starts at "
              + "\(other.baseOffset)")
        )
      }
      let logStart = shard.recent.first?.base ?? shard.tail
      if let last = shard.segments.last, last.endOffset != logStart {
        findings.append(
          .damage(
            directory,
            "the segments end at offset \(last.endOffset), but the write-ahead log starts at "
              + "\(logStart)"))
      }
    }
  }

  private func check(
    _ segment: SegmentCheckpoint, earliest: Offset, _ verification: inout StoreVerification,
    _ missing: inout [SegmentCheckpoint],
    _ progress: (Int) -> Void
  ) {
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    do throws(DiskError) {
      let file = try disk.open(path, create: false)
      defer { file.close() }
      var check = SegmentCheck(segment, in: file)
      try check.run(progress)
      verification.segments += 1
      verification.frames += check.frames
      verification.records += check.records
      verification.bytes += segment.bytes
      for damage in check.damages {
        if !damage.lost.isEmpty, damage.lost.upperBound <= earliest {
          verification.findings.append(
            .note(path, "records that were already trimmed are corrupt at byte \(damage.position)"))
          continue
        }
        let losses = [
          RecordLoss(shard: segment.shard, offsets: damage.lost, bytes: damage.bytes)
        ]
        verification.findings.append(
          .damage(
            path, at: damage.position, damage.reason, damage.lost.isEmpty ? [] : losses))
      }
    } catch {
      guard error.kind != .notFound else { return missing.append(segment) }
      verification.findings.append(
        .damage(path, "the file cannot be read: errno \(error.code)"))
    }
  }
}
