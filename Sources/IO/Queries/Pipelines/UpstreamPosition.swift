// What a query tells the queries that read its results about its progress.
import Wire

struct UpstreamPosition: Sendable {
  /// A source shard of a per-record query.
  struct Shard: Sendable {
    /// The event time of its last result, or nil if the shard has had no records.
    var time: Int64?
    var silenceMilliseconds: Int64
  }

  /// The next offsets of each input.
  var offsets: [[Offset]] = []
  /// For a window or an interval join, the earliest event time that its later results can have.
  var horizon: Int64?
  var shards: [Shard] = []

  func hasReached(_ tails: [[Offset]]) -> Bool {
    zip(offsets, tails).allSatisfy { zip($0, $1).allSatisfy(>=) }
  }

  /// Lowers a reader's watermark to what the queries that feed it allow. Merged shards lower it by at most their
  /// distance, so that they cannot stall a reader whose times a later query has converted.
  static func limit(_ watermark: Int64, of reader: ContinuousDefinition, behind positions: [Self])
    -> Int64
  {
    let (idle, shards) = (reader.idleMilliseconds, positions.flatMap(\.shards))
    let limit = positions.compactMap(\.horizon).reduce(watermark, min)
    let emptyIdle = idle ?? ContinuousDefinition.producerIdleMilliseconds
    let active = shards.filter {
      $0.silenceMilliseconds < ($0.time == nil ? emptyIdle : idle ?? .max)
    }
    guard let highest = shards.compactMap(\.time).max(), !active.isEmpty else { return limit }
    guard let lowest = active.min(by: { $0.time ?? .min < $1.time ?? .min })?.time else {
      return .min
    }
    let shifted = watermark.subtractingClamped(highest.subtractingClamped(lowest))
    return min(limit, max(shifted, lowest.subtractingClamped(reader.latenessMilliseconds)))
  }

  var document: JSONValue {
    [
      "offsets": .array(offsets.map { .array($0.map { .integer(Int64($0.rawValue)) }) }),
      "horizon": horizon.map(JSONValue.integer) ?? .null,
      "shards": .array(
        shards.map { [$0.time.map(JSONValue.integer) ?? .null, .integer($0.silenceMilliseconds)] }),
    ]
  }
}

extension UpstreamPosition {
  init(_ document: JSONValue) {
    offsets = (document["offsets"]?.asArray ?? []).map {
      ($0.asArray ?? []).map { Offset(UInt64(clamping: $0.asInteger ?? 0)) }
    }
    horizon = document["horizon"]?.asInteger
    shards = (document["shards"]?.asArray ?? []).map {
      Shard(time: $0[0]?.asInteger, silenceMilliseconds: $0[1]?.asInteger ?? 0)
    }
  }
}
