// Checks that the bucket has every object that a data directory refers to, and verifies their contents.
import Wire

extension StoreInspector {
  /// Returns the entries of the existing shards that are or were tiered.
  func loadTiers(_ catalog: CatalogContents?, _ findings: inout [StoreFinding]) -> [ShardID:
    TierEntry]
  {
    guard let live = catalog?.liveShards else { return [:] }
    var entries: [ShardID: TierEntry] = [:]
    do throws(MetaError) {
      for record in try SQLiteMeta.list(TierEntry.bucket, at: databasePath(DatabaseCopies.catalog))
      {
        guard let shard = UInt64(record.key).map({ ShardID($0) }), live.contains(shard) else {
          continue
        }
        guard let entry = TierEntry.decode(record.value) else {
          throw .failed("entry \(TierEntry.bucket)/\(record.key) is invalid")
        }
        entries[shard] = entry
      }
    } catch {
      findings.append(.damage(DatabaseCopies.catalog, "\(error)"))
    }
    return entries
  }

  /// Downloads the objects one at a time. Throws if the bucket is unavailable, which is not corruption.
  /// - Parameter progress: Called with the bytes downloaded so far and their total.
  package func verifyObjects(
    in bucket: BucketReader, _ verification: inout StoreVerification, progress: (Int, Int) -> Void
  ) async throws(ObjectError) {
    let total = verification.tiers.values.reduce(0) { $0 + $1.storedBytes }
    var verified = (objects: 0, bytes: 0)
    for (shard, entry) in verification.tiers.sorted(by: { $0.key < $1.key }) {
      var check = ChainCheck(shard: shard, bucket: bucket)
      func count(_ bytes: Int) {
        verified = (verified.objects + 1, verified.bytes + bytes)
        progress(verified.bytes, max(verified.bytes, total))
      }
      var findings = try await check.run(entry, intact: count)
      // A running server deletes and replaces objects, so a finding counts only if it persists.
      for _ in 0..<3 where server != nil && !findings.isEmpty {
        var ignored: [StoreFinding] = []
        let catalog = loadCatalog(&ignored)
        let current = loadTiers(catalog, &ignored)[shard]
        guard ignored.isEmpty else { break }
        findings = []
        if let current { findings = try await check.run(current, intact: count) }
      }
      for index in findings.indices { findings[index].isInBucket = true }
      verification.findings += findings
    }
    verification.bucket = verified
  }
}

extension StoreVerification {
  /// Counts the tiered records whose objects the bucket does not list. It downloads nothing.
  package func countMissingRecords(in bucket: BucketReader) async throws(ObjectError) -> Int {
    var count = 0
    for (shard, entry) in tiers {
      let listed = try await bucket.records(in: Array(entry.stores.keys), of: shard)
      for gap in TierIndex(entry, listed: listed).gaps {
        count += gap.upperBound.distance(from: gap.lowerBound)
      }
    }
    return count
  }
}

private struct ChainCheck {
  let shard: ShardID
  let bucket: BucketReader
  /// The IDs of the objects that an earlier run found intact.
  var verified: Set<UInt64> = []

  mutating func run(_ entry: TierEntry, intact: (_ bytes: Int) -> Void) async throws(ObjectError)
    -> [StoreFinding]
  {
    let index = TierIndex(
      entry, listed: try await bucket.records(in: Array(entry.stores.keys), of: shard))
    var findings: [StoreFinding] = index.gaps.map {
      .damage(
        "the bucket", "objects are missing", [RecordLoss(shard: shard, offsets: $0, bytes: 0)])
    }
    for span in index.spans where !verified.contains(span.object.id) {
      let object = span.object
      let loss = RecordLoss(
        shard: shard, offsets: max(object.base, entry.earliest)..<span.end, bytes: object.bytes)
      do {
        try ObjectFormat.decode(object, try await bucket.get(object.name)) { _ in }
        verified.insert(object.id)
        intact(object.storedBytes)
      } catch ObjectError.failed(let reason) {
        throw .failed(reason)
      } catch LogError.damaged(_, let position, let reason) {
        findings.append(.damage(object.name, at: position, reason, [loss]))
      } catch {
        findings.append(.damage(object.name, "\(error)", [loss]))
      }
    }
    return findings
  }
}
