// Builds the body, headers and ID of a webhook request.
import Engine
import HTTPTransport
import NIOCore
import Wire

/// The parts of a request that are the same for every attempt. `WebhookSetup.request` adds the timestamp and signature.
package struct WebhookMessage: Sendable {
  /// The value of the `webhook-id` header.
  var id: String
  var identity: UInt64
  package var headers: OutboundHeaders
  package var body: ByteBuffer
  var records: [AttemptRecords]
  var recordCount: Int
  /// The delivery count of the first record.
  var delivery: Int
  /// When the last record was appended.
  var appendedAt: Timestamp
}

/// Writes the messages of one subscription.
package struct WebhookMessageWriter: Sendable {
  private let format: WebhookSpec.Format
  private let source: EventSource
  private let subscription: String
  private let stream: String
  /// Included in every message ID.
  private let incarnation: UInt64
  private let shards: [ShardID]
  private let restores: RestoreHistory
  private let hasTimeInIDs: Bool
  private let forwardedHeaders: [String]
  /// The configured custom headers, sorted by name.
  private let headers: [(name: String, value: String)]

  init(
    _ webhook: WebhookSpec, subscription: String, incarnation: UInt64, stream: String,
    streamIncarnation: UInt64, shards: [ShardID], restores: RestoreHistory = RestoreHistory(),
    hasTimeInIDs: Bool = false
  ) {
    self.hasTimeInIDs = hasTimeInIDs
    self.restores = restores
    forwardedHeaders = webhook.forwardedHeaders
    format = webhook.format
    source = EventSource(stream: stream, incarnation: streamIncarnation)
    self.subscription = subscription
    self.stream = stream
    self.incarnation = incarnation
    self.shards = shards
    headers = webhook.headers.map { ($0.key, $0.value) }.sorted { $0.0 < $1.0 }
  }

  /// Builds the message for `pieces`, which must contain at least one record.
  package func message(_ pieces: [Delivery.Piece]) -> WebhookMessage {
    let records = Self.runs(of: pieces)
    let digest = digest(of: records, appendedAt: hasTimeInIDs ? Self.newestTime(in: pieces) : nil)
    let id =
      DeliveryText.idPrefix
      + digest.withUnsafeBytes {
        Base64.encode(UnsafeRawBufferPointer(rebasing: $0[..<18]), .url)
      }
    let first = pieces[0].picks[0]
    var message = WebhookMessage(
      id: id, identity: digest.withUnsafeBytes { $0.load(as: UInt64.self) },
      headers: OutboundHeaders(), body: ByteBuffer(), records: records,
      recordCount: pieces.reduce(0) { $0 + $1.picks.count }, delivery: Int(first.delivery),
      appendedAt: Timestamp(milliseconds: .min))
    for (name, value) in headers { message.headers.add(name, value) }
    message.headers.add("webhook-id", id)
    let place = DeliveryText.place(
      subscription: subscription, stream: stream, shard: pieces[0].shardIndex,
      first.offset, delivery: Int(first.delivery))
    for (name, value) in place { message.headers.add(name, value) }
    if format == .batch {
      message.headers.add("millrace-records", String(message.recordCount))
      writeBatch(pieces, into: &message)
    } else {
      pieces[0].forEachRecord { record, _ in
        write(record, shard: pieces[0].shardIndex, into: &message)
        return false
      }
    }
    return message
  }

  /// Builds a test message: an event of type `millrace.test` without a record.
  /// - Parameter data: The event's data as JSON, or nil for the unshaped default.
  func test(at now: Timestamp, id: UInt64, data: String? = nil) -> WebhookMessage {
    let name = "test-" + String(id, radix: 36)
    var message = WebhookMessage(
      id: DeliveryText.idPrefix + name, identity: id, headers: OutboundHeaders(),
      body: ByteBuffer(),
      records: [], recordCount: 1, delivery: 1, appendedAt: now)
    for (name, value) in headers { message.headers.add(name, value) }
    message.headers.add("webhook-id", message.id)
    message.headers.add("millrace-subscription", subscription)
    message.headers.add("millrace-stream", stream)
    message.headers.add("millrace-test", "true")
    let data = data ?? WebhookMessage.testData(subscription: subscription)
    let attributes = [
      ("specversion", "1.0"), ("id", name), ("source", source.source), ("type", Self.testType),
      ("time", RFC3339.text(now)),
    ]
    if format == .record {
      message.headers.add("content-type", "application/json")
      for (name, value) in attributes { message.headers.add("ce-" + name, value) }
      message.body.writeString(data)
    } else {
      message.headers.add(
        "content-type", format == .batch ? DeliveryText.structuredBatch : DeliveryText.structured)
      // Names and times need no JSON escaping.
      let members = attributes.map { "\"\($0.0)\":\"\($0.1)\"" }.joined(separator: ",")
      let event = "{\(members),\"datacontenttype\":\"application/json\",\"data\":\(data)}"
      message.body.writeString(format == .batch ? "[\(event)]" : event)
    }
    return message
  }

  /// Builds the test message that `attempt` sent again.
  package func test(of attempt: WebhookAttempt, data: String? = nil) -> WebhookMessage {
    let digits = attempt.webhookID.dropFirst((DeliveryText.idPrefix + "test-").count)
    return test(at: attempt.startedAt, id: UInt64(digits, radix: 36) ?? 0, data: data)
  }

  private static let testType = "millrace.test"

  /// Groups the records, in delivery order, into ascending runs from one shard.
  private static func runs(of pieces: [Delivery.Piece]) -> [AttemptRecords] {
    var runs: [AttemptRecords] = []
    for piece in pieces {
      let offsets = piece.picks.map(\.offset)
      if let last = runs.last, last.shard == piece.shardIndex, last.offsets.last! < offsets[0] {
        runs[runs.count - 1].offsets += offsets
      } else {
        runs.append(AttemptRecords(shard: piece.shardIndex, offsets: offsets))
      }
    }
    return runs
  }

  private static func newestTime(in pieces: [Delivery.Piece]) -> Timestamp {
    var newest = Timestamp(milliseconds: .min)
    for piece in pieces {
      piece.forEachRecord { record, _ in
        newest = max(newest, record.timestamp)
        return true
      }
    }
    return newest
  }

  /// Hashes the records' shards and offsets in sorted order. The ID must stay the same after a restart, when the
  /// records may arrive in a different order and in different chunks.
  private func digest(of records: [AttemptRecords], appendedAt: Timestamp?) -> [UInt8] {
    var offsets: [(shard: Int, offsets: [Offset])] = []
    for run in records.count == 1 ? records : records.sorted(by: { $0.shard < $1.shard }) {
      if offsets.last?.shard == run.shard {
        offsets[offsets.count - 1].offsets += run.offsets
      } else {
        offsets.append((run.shard, run.offsets))
      }
    }
    var text = ByteBuffer()
    text.writeInteger(incarnation)
    if let appendedAt { text.writeInteger(appendedAt.milliseconds) }
    for (shard, offsets) in offsets {
      text.writeInteger(shards[shard].rawValue)
      if !restores.isEmpty, let newest = offsets.max(),
        let restore = restores.restoreID(before: newest, inShard: shard)
      {
        text.writeInteger(restore)
      }
      text.writeInteger(UInt32(offsets.count))
      for offset in records.count == 1 ? offsets : offsets.sorted() {
        text.writeInteger(offset.rawValue)
      }
    }
    return text.withUnsafeReadableBytes { Digest.sha256($0) }
  }

  // MARK: Bodies

  private func source(of record: RecordView, _ shard: Int) -> EventSource {
    restores.restoreID(before: record.offset, inShard: shard)
      .map { EventSource(stream: stream, incarnation: $0) } ?? source
  }

  private func writeBatch(_ pieces: [Delivery.Piece], into message: inout WebhookMessage) {
    message.headers.add("content-type", DeliveryText.structuredBatch)
    message.body.writeStaticString("[")
    var isFirst = true
    for piece in pieces {
      piece.forEachRecord { record, _ in
        if !isFirst { message.body.writeStaticString(",") }
        isFirst = false
        EventText.write(
          record, shard: piece.shardIndex, of: source(of: record, piece.shardIndex),
          into: &message.body)
        message.appendedAt = max(message.appendedAt, record.timestamp)
        return true
      }
    }
    message.body.writeStaticString("]")
  }

  private func write(_ record: RecordView, shard: Int, into message: inout WebhookMessage) {
    message.appendedAt = record.timestamp
    var headers = OutboundHeaders()
    swap(&headers, &message.headers)
    DeliveryText.write(
      record, shard: shard, of: source(of: record, shard), isStructured: format != .record,
      into: &message.body
    ) { headers.add($0, $1) }
    if !forwardedHeaders.isEmpty {
      record.forEachHeader { name, value in
        let name = String(decoding: name, as: UTF8.self).lowercased()
        if forwardedHeaders.contains(name) {
          headers.add(name, String(decoding: value, as: UTF8.self))
        }
      }
    }
    swap(&headers, &message.headers)
  }
}

extension WebhookMessage {
  package static func testData(subscription: String) -> String {
    JSONValue.object(["test": true, "subscription": .string(subscription)]).text()
  }
}
