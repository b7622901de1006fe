// Tests how many objects remain after a year of merges, and how much those copy.
import Engine
import Testing
import Wire

@testable import StorageTiering

/// A shard that uploads one record per hour, and is kept for a year.
private struct HourlyShard {
  static let hoursPerYear = 365 * 24
  private static let hourMilliseconds: Int64 = 3_600_000

  let localHours: Int
  private(set) var objects: [TierObject] = []
  private(set) var copiedBytes = 0
  private var entry = TierEntry(stream: "quiet", emptyAt: .zero)
  private var evicted = Offset.zero
  private var lastID: UInt64 = 0

  init(localHours: Int) { self.localHours = localHours }

  /// The number of records in the local log, which is evicted by whole objects.
  var localRecords: Int { Int(entry.end.rawValue - evicted.rawValue) }

  mutating func upload(bytes: Int) {
    lastID += 1
    let time = Timestamp(milliseconds: Int64(entry.end.rawValue) * Self.hourMilliseconds)
    let object = TierObject(
      store: "a", shard: ShardID(1), base: entry.end, end: entry.end + 1, id: lastID,
      previous: entry.head, firstTime: time, lastTime: time, bytes: bytes)
    objects.append(object)
    entry.append(object)
    let kept = objects.partitionIndex {
      Int($0.end.rawValue) + localHours > Int(entry.end.rawValue)
    }
    if kept > 0 { evicted = max(evicted, objects[kept - 1].end) }
  }

  mutating func merge() {
    let options = TierOptions(storeID: "a")
    let limits = MergePlan.Limits(
      bytesMax: options.mergedBytes, timeMax: .seconds(Self.hoursPerYear * 3600 / 8),
      evicted: evicted, localTimeMax: .seconds(localHours * 3600 / 4),
      savedMin: options.mergeSavesMin, bytesPerSaved: options.mergeBytesPerSaved, floor: .zero)
    guard let plan = MergePlan(TierIndex(entry, listed: objects), from: .zero, in: "a", limits)
    else { return }
    objects.removeLast(plan.groups.joined().count)
    for sources in plan.groups {
      lastID += 1
      var merged = sources[sources.count - 1]
      (merged.base, merged.firstTime) = (sources[0].base, sources[0].firstTime)
      (merged.id, merged.previous, merged.generation) = (lastID, objects.last?.id ?? 0, 1)
      merged.bytes = sources.reduce(0) { $0 + $1.bytes }
      copiedBytes += merged.bytes
      objects.append(merged)
    }
    entry.head = lastID
  }
}

@Suite struct MergePlanTests {
  @Test(arguments: [0, 24, 30 * 24])
  func `a quiet shard keeps few objects, and its eviction keeps pace`(localHours: Int) {
    var shard = HourlyShard(localHours: localHours)
    var (objectsMax, localMax) = (0, 0)
    for hour in 0..<HourlyShard.hoursPerYear {
      shard.upload(bytes: 100)
      guard hour % 24 == 0 else { continue }
      shard.merge()
      objectsMax = max(objectsMax, shard.objects.count)
      localMax = max(localMax, shard.localRecords)
    }
    #expect(objectsMax <= 60)
    #expect(localMax <= localHours * 5 / 4 + 1)
  }

  @Test func `one merge replaces a year of existing objects`() {
    var shard = HourlyShard(localHours: 0)
    for _ in 0..<HourlyShard.hoursPerYear { shard.upload(bytes: 100) }
    shard.merge()
    #expect(shard.objects.count == 8)
    #expect(shard.copiedBytes == 100 * HourlyShard.hoursPerYear)
  }

  @Test func `large objects are not copied to save a few small ones`() {
    var shard = HourlyShard(localHours: 0)
    for hour in 0..<60 { shard.upload(bytes: hour < 30 ? 100 : 32 << 20) }
    shard.merge()
    #expect(shard.copiedBytes == 0)
  }
}
