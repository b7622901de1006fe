// The expected state of a shard: the request at each offset, the durable tail, and what may have been trimmed.
import Engine
import Wire

final class ShardModel {
  let id: ShardID
  let stream: StreamModel
  let index: Int
  /// The request number at each offset, or -1 if it is unknown.
  private var holders: [Int] = []
  /// The timestamp at each offset, or `Int64.min` if it is unknown.
  private var times: [Int64] = []
  /// Every record below this offset was acknowledged or read, and must survive crashes.
  private(set) var durableTail = Offset.zero
  /// The highest offset that any trim has requested.
  var trimRequested = Offset.zero
  /// A lower bound for the shard's earliest offset, from trim responses and reads.
  var trimDone = Offset.zero
  /// Requests that may have been appended but whose offsets are unknown.
  var open: [Int: Request] = [:]

  init(id: ShardID, stream: StreamModel, index: Int) {
    self.id = id
    self.stream = stream
    self.index = index
  }

  var label: String { "\(stream.name)/\(index) (\(id))" }

  func holder(at offset: Offset) -> Int? {
    guard offset.rawValue < UInt64(holders.count), holders[Int(offset.rawValue)] >= 0 else {
      return nil
    }
    return holders[Int(offset.rawValue)]
  }

  func time(at offset: Offset) -> Int64? {
    guard offset.rawValue < UInt64(times.count), times[Int(offset.rawValue)] != .min else {
      return nil
    }
    return times[Int(offset.rawValue)]
  }

  private func grow(to end: Offset) {
    let missing = Int(end.rawValue) - holders.count
    guard missing > 0 else { return }
    holders.append(contentsOf: repeatElement(-1, count: missing))
    times.append(contentsOf: repeatElement(.min, count: missing))
  }

  /// Assigns `range` to `request`. Returns the number of another request that already holds one of the offsets, if any.
  func settle(_ request: Int, in range: Range<Offset>) -> Int? {
    grow(to: range.upperBound)
    for offset in Int(range.lowerBound.rawValue)..<Int(range.upperBound.rawValue) {
      if holders[offset] >= 0 && holders[offset] != request { return holders[offset] }
      holders[offset] = request
    }
    return nil
  }

  /// Records the timestamp at `offset`. Returns the previously seen timestamp if it differs.
  func stamp(_ offset: Offset, _ time: Int64) -> Int64? {
    grow(to: offset + 1)
    let known = times[Int(offset.rawValue)]
    times[Int(offset.rawValue)] = time
    return known == .min || known == time ? nil : known
  }

  func raiseDurableTail(to offset: Offset) { durableTail = max(durableTail, offset) }
}

/// The expected state of one incarnation of a stream.
final class StreamModel {
  let name: String
  let incarnation: UInt64
  var shards: [ShardModel] = []
  /// Every retention policy that was ever requested, because any of them may have removed records.
  var retentions: [Retention]
  /// Whether a deletion was requested. Its outcome may be unknown.
  var mayBeDeleted = false

  var mayExpire: Bool { retentions.contains { $0.age != nil || $0.bytes != nil } }

  init(name: String, incarnation: UInt64, retention: Retention) {
    self.name = name
    self.incarnation = incarnation
    retentions = [retention]
  }
}
