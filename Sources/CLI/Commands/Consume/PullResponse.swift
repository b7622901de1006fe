// The request and response of a pull from a subscription.
import Glibc
import Wire

struct PulledMessage {
  let id: String
  /// The delivery attempt, starting at 1.
  let delivery: Int
  let record: StoredRecord
  /// The record as the server wrote it.
  let json: JSONSlice

  init?(_ message: JSONSlice) {
    guard let id = message["ack_id"]?.text, let json = message["record"],
      let record = StoredRecord(json)
    else { return nil }
    (self.id, self.record, self.json) = (id, record, json)
    delivery = message["delivery"].flatMap { Int($0.source) } ?? 1
  }
}

struct PulledBatch {
  let messages: [PulledMessage]
  /// The number of unsettled records, or nil if the server does not know it.
  let backlog: UInt64?
  /// Whether the stream is closed and all of its records are settled.
  let isClosed: Bool

  init?(_ body: [UInt8]) {
    let response = JSONSlice(body[...])
    guard let elements = response["messages"]?.elements else { return nil }
    messages = elements.compactMap(PulledMessage.init)
    isClosed = response["closed"]?.source == "true"
    backlog = response["backlog"]?["records"].flatMap { UInt64($0.text) }
  }

  /// A long poll for up to `count` messages. A short one lets the caller see an empty backlog soon.
  static func request(_ subscription: String, count: Int, isShort: Bool) -> ClientRequest {
    let wait = Duration.seconds(isShort ? 1 : 20)
    var request = ClientRequest(
      "POST", ClientRequest.path("subscriptions", subscription + ":pull"),
      json: [
        "max_messages": .integer(Int64(count)), "wait": .string(DurationText.format(wait)),
        "consumer": .string("\(host):\(getpid())"),
      ], isIdempotent: true)
    request.timeout = wait + .seconds(20)
    return request
  }

  private static let host: String = {
    var name = [CChar](repeating: 0, count: 256)
    guard gethostname(&name, name.count - 1) == 0 else { return "?" }
    let bytes = name.prefix { $0 != 0 }.map(UInt8.init(bitPattern:))
    return String(decoding: bytes.filter { $0 > 0x20 && $0 < 0x7f }, as: UTF8.self)
  }()
}
