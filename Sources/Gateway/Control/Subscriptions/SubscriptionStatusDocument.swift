// Builds the JSON for a subscription's status, consumers, in-flight messages and dead letters.
import Engine
import NIOCore
import Wire

enum SubscriptionStatusDocument {
  static func value(_ status: SubscriptionStatus) -> JSONValue {
    let counts = status.counts
    let shards = status.shards.map { shard -> JSONValue in
      [
        "shard": .int(shard.shard), "floor": "\(shard.floor)", "tail": "\(shard.tail)",
        "settled_above": count(shard.settledAbove),
      ]
    }
    let gaps = status.gaps.map { gap -> JSONValue in
      [
        "shard": .int(gap.shard), "from": "\(gap.offsets.lowerBound)",
        "to": "\(gap.offsets.upperBound)", "reason": "\(gap.reason)",
      ]
    }
    var document: JSONObject = [
      "backlog": backlog(status.backlog),
      "in_flight": .int(status.inFlight), "consumers": .int(status.consumers),
      "blocked_by": status.filterFailure.map { ["reason": "filter", "detail": .string($0)] }
        ?? status.blockedBy.map(block) ?? .null,
      "counts": [
        "acked": "\(counts.acked)", "redeliveries": "\(counts.redeliveries)",
        "dead_letters": "\(counts.deadLetters)", "dropped": "\(counts.dropped)",
        "missed": "\(counts.missed)", "filtered": "\(counts.filtered)",
      ],
      "shards": .array(shards), "gaps": .array(gaps), "replays": .array(status.replays.map(replay)),
    ]
    if status.isFinished { document["closed"] = true }
    if !status.filterWarnings.isEmpty {
      document["warnings"] = .array(status.filterWarnings.map(JSONValue.string))
    }
    return .object(document)
  }

  static func backlog(_ backlog: Backlog) -> JSONValue {
    [
      "records": count(backlog.records),
      "oldest_age": backlog.roundedAge.map(JSONValue.duration) ?? .null,
    ]
  }

  static func block(_ block: SubscriptionStatus.Block) -> JSONValue {
    switch block {
    case .window(let records):
      let detail =
        "The delivery window is full: \(records) records of one shard are unsettled. Settle the "
        + "records that block the others."
      return ["reason": "window", "detail": .string(detail)]
    case .deadLetter(let detail): return ["reason": "dead_letter", "detail": .string(detail)]
    case .journal(let detail): return ["reason": "journal", "detail": .string(detail)]
    case .log(let detail): return ["reason": "log", "detail": .string(detail)]
    }
  }

  static func replay(_ replay: SubscriptionStatus.Replay) -> JSONValue {
    [
      "id": "\(replay.id)", "shard": .int(replay.shard), "only": .string(replay.only.rawValue),
      "place": "\(replay.place)", "end": "\(replay.end)", "left": count(replay.left),
    ]
  }

  static func consumer(_ consumer: ConsumerInfo) -> JSONObject {
    [
      "consumer": .string(consumer.name), "kind": .string(consumer.kind.rawValue),
      "in_flight": .int(consumer.inFlight), "waiting": .bool(consumer.isWaiting),
      "max_in_flight": consumer.share.map(JSONValue.int) ?? .null,
      "since": .time(consumer.since), "last_seen": .time(consumer.lastSeen),
    ]
  }

  static func message(_ message: MessageInFlight, salt: UInt64) -> JSONObject {
    [
      "ack_id": .string(message.ackID.encoded(salt: salt)), "shard": .int(message.shard),
      "offset": "\(message.offset)", "delivery": .int(Int(message.delivery)),
      "consumer": .string(message.consumer),
      "deadline": message.deadline.map(JSONValue.time) ?? .null,
    ]
  }

  private static func count(_ count: Int) -> JSONValue { .string(String(max(0, count))) }
}
