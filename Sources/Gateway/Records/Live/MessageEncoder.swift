// Encodes delivered messages as JSON, for pull responses and server-sent events.
import EngineCore
import NIOCore
import Wire

/// Writes the messages of one subscription as `{"ack_id":"a…","delivery":1,"deadline":"…","record":{…}}`. The record
/// has the same format as in reads. The JSON never contains CR or LF.
struct MessageEncoder {
  /// The text before, between and after messages.
  struct Framing {
    let prefix: StaticString
    let separator: StaticString
    let suffix: StaticString

    /// Elements of an array.
    static let array = Framing(prefix: "", separator: ",", suffix: "")
    /// One event per message. The events have no ID, because the server tracks the consumer's position.
    static let events = Framing(prefix: "event: message\ndata: ", separator: "", suffix: "\n\n")
  }

  private let salt: UInt64
  private let framing: Framing
  private let head: [UInt8]
  /// The encoder for each shard, created on first use.
  private var records: [RecordEncoder?] = []
  /// The text `,"deadline":"…"` for the current delivery, or nothing if it has no deadline.
  private var deadline: [UInt8] = []
  /// The cached text `","delivery":1,"deadline":"…","record":` and its delivery count, which most messages share.
  private var middle: (delivery: UInt32, text: [UInt8]) = (0, [])

  /// - Parameter salt: The subscription's incarnation.
  init(_ framing: Framing, salt: UInt64) {
    self.salt = salt
    self.framing = framing
    head = framing.prefix.withUTF8Buffer { Array($0) } + Array("{\"ack_id\":\"".utf8)
  }

  /// Estimates the encoded size of `delivery`.
  static func bytesHint(_ delivery: Delivery) -> Int {
    delivery.pieces.reduce(160 * delivery.recordCount) { sum, piece in
      let chunkRecords = max(1, piece.chunk.end.distance(from: piece.chunk.start))
      return sum + piece.chunk.byteCount / chunkRecords * piece.picks.count
    }
  }

  mutating func write(_ delivery: Delivery, into buffer: inout ByteBuffer) {
    prepare(delivery)
    var isFirst = true
    for piece in delivery.pieces {
      var record = recordText(piece.shardIndex)
      var written = 0
      piece.forEachRecord { view, pick in
        if !isFirst { buffer.writeStaticString(framing.separator) }
        isFirst = false
        if pick.delivery != middle.delivery { prepare(count: pick.delivery) }
        buffer.writeBytes(head)
        delivery.ackID(pick, in: piece).write(into: &buffer, salt: salt)
        buffer.writeBytes(middle.text)
        record.write(view, into: &buffer)
        buffer.writeInteger(UInt8(ascii: "}"))
        buffer.writeStaticString(framing.suffix)
        written += 1
        return true
      }
      precondition(written == piece.picks.count, "a chunk lacks records that were picked from it")
      records[piece.shardIndex] = record
    }
  }

  private mutating func recordText(_ shard: Int) -> RecordEncoder {
    if shard >= records.count {
      records.append(contentsOf: repeatElement(nil, count: shard + 1 - records.count))
    }
    defer { records[shard] = nil }
    return records[shard] ?? RecordEncoder(shard: shard)
  }

  private mutating func prepare(_ delivery: Delivery) {
    guard let time = delivery.deadline else {
      deadline = []
      return prepare(count: 1)
    }
    var text = ByteBuffer()
    text.writeStaticString(",\"deadline\":\"")
    RFC3339.write(time, into: &text)
    text.writeStaticString("\"")
    deadline = Array(text.readableBytesView)
    prepare(count: 1)
  }

  private mutating func prepare(count: UInt32) {
    middle = (
      count, Array("\",\"delivery\":\(count)".utf8) + deadline + Array(",\"record\":".utf8)
    )
  }
}
