// Parses, checks and acknowledges the subscription messages received by pull or server-sent events.
import CLinux
import Glibc

/// The metadata of a message. `ackID` points into the buffer that was scanned.
struct Message {
  let ackID: UnsafeRawBufferPointer
  let delivery: Int
  let shard: Int
  let offset: Int
  /// The number in a key such as "ord-00001234", or -1 if there is no key.
  let key: Int

  private static let beforeAckID = Array("\"ack_id\":\"".utf8)
  private static let beforeDelivery = Array("\"delivery\":".utf8)
  private static let beforeShard = Array("\"shard\":".utf8)
  private static let beforeOffset = Array("\"offset\":\"".utf8)
  private static let beforeKey = Array("\"key\":\"ord-".utf8)
  /// An upper bound for the size of the fields that precede a message's value.
  private static let fieldsBytesMax = 512

  /// Calls `each` for every message in `bytes`, which must hold only complete messages. Skips `valueBytes` after each
  /// message's fields.
  static func scan(
    _ bytes: UnsafeRawBufferPointer, valueBytes: Int, isKeyed: Bool, each: (Message) -> Void
  ) {
    guard let start = bytes.baseAddress else { return }
    let end = start + bytes.count
    var position = start
    while let ackID = after(beforeAckID, from: position, to: end) {
      let fieldsEnd = min(end, ackID + fieldsBytesMax)
      guard let quote = memchr(ackID, 34, fieldsEnd - ackID),
        let delivery = after(beforeDelivery, from: UnsafeRawPointer(quote), to: fieldsEnd),
        let shard = after(beforeShard, from: delivery, to: fieldsEnd),
        let offset = after(beforeOffset, from: shard, to: fieldsEnd)
      else { fail("no message: \(String(decoding: bytes.prefix(600), as: UTF8.self))") }
      var key: UnsafeRawPointer?
      if isKeyed {
        key = after(beforeKey, from: offset, to: fieldsEnd)
        if key == nil { fail("no key: \(String(decoding: bytes.prefix(600), as: UTF8.self))") }
      }
      each(
        Message(
          ackID: UnsafeRawBufferPointer(start: ackID, count: UnsafeRawPointer(quote) - ackID),
          delivery: decimal(delivery, to: end), shard: decimal(shard, to: end),
          offset: decimal(offset, to: end), key: key.map { decimal($0, to: end) } ?? -1))
      position = min(end, (key ?? offset) + valueBytes)
    }
  }

  @inline(__always)
  private static func after(
    _ name: [UInt8], from start: UnsafeRawPointer, to end: UnsafeRawPointer
  ) -> UnsafeRawPointer? {
    guard let found = memmem(start, end - start, name, name.count) else { return nil }
    return UnsafeRawPointer(found) + name.count
  }

  private static func decimal(_ digits: UnsafeRawPointer, to end: UnsafeRawPointer) -> Int {
    var value = 0
    var position = digits
    while position < end, case let byte = position.load(as: UInt8.self), byte >= 48, byte <= 57 {
      value = value * 10 + Int(byte - 48)
      position += 1
    }
    return value
  }
}

/// Counts deliveries, duplicates, and violations of the order by key or shard.
struct Tally {
  enum Ordering: String { case key, shard, none }

  private let ordering: Ordering
  private var seen: [[Bool]] = []
  private var lastOfKey: [Int: Int] = [:]
  private var lastOfShard: [Int] = []
  private(set) var messages = 0
  /// Deliveries of a record that was seen before, or whose delivery count is not 1.
  private(set) var repeats = 0
  private(set) var outOfOrder = 0

  init(_ ordering: Ordering) { self.ordering = ordering }

  mutating func record(_ message: Message) {
    messages += 1
    while seen.count <= message.shard {
      seen.append([])
      lastOfShard.append(-1)
    }
    if seen[message.shard].count <= message.offset {
      let missing = message.offset + 1 - seen[message.shard].count
      seen[message.shard].append(contentsOf: repeatElement(false, count: missing + 65_536))
    }
    if seen[message.shard][message.offset] || message.delivery != 1 { repeats += 1 }
    seen[message.shard][message.offset] = true
    switch ordering {
    case .none: break
    case .shard:
      if message.offset <= lastOfShard[message.shard] { outOfOrder += 1 }
      lastOfShard[message.shard] = message.offset
    case .key:
      if message.offset <= lastOfKey[message.key] ?? -1 { outOfOrder += 1 }
      lastOfKey[message.key] = message.offset
    }
  }
}

/// A queue of pending acknowledgements, grouped into one batch per request.
struct AckQueue {
  private struct Batch {
    var text: [UInt8] = []
    var count = 0
  }
  private var batches: [Batch] = []
  private var first = 0
  private var open = Batch()
  private let batchMax: Int
  /// The number of acknowledgements in the queue.
  private(set) var count = 0

  init(batchMax: Int) { self.batchMax = batchMax }

  mutating func append(_ ackID: UnsafeRawBufferPointer) {
    if open.count > 0 { open.text.append(44) }
    open.text.append(34)
    open.text.append(contentsOf: ackID)
    open.text.append(34)
    open.count += 1
    count += 1
    if open.count == batchMax { closeBatch() }
  }

  /// Completes the current batch even if it is not full.
  mutating func closeBatch() {
    guard open.count > 0 else { return }
    batches.append(open)
    open = Batch()
    open.text.reserveCapacity(batchMax * 48)
  }

  var hasBatch: Bool { first < batches.count }

  /// Removes the oldest batch, and returns the request that acknowledges it.
  mutating func takeBatch(path: String) -> (request: [UInt8], count: Int) {
    let portion = batches[first]
    batches[first].text = []
    first += 1
    if first == 4096 {
      batches.removeFirst(first)
      first = 0
    }
    count -= portion.count
    let head =
      "POST \(path) HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
      + "Content-Length: \(portion.text.count + 10)\r\n\r\n{\"ack\":["
    var request = [UInt8]()
    request.reserveCapacity(head.utf8.count + portion.text.count + 2)
    request.append(contentsOf: head.utf8)
    request.append(contentsOf: portion.text)
    request.append(contentsOf: [93, 125])
    return (request, portion.count)
  }

  private static let okStatus = Array("\"status\":\"ok\"".utf8)

  /// Returns the number of results in a response body that have the status "ok".
  static func accepted(_ body: UnsafeRawBufferPointer) -> Int {
    guard var position = body.baseAddress else { return 0 }
    let end = position + body.count
    var total = 0
    while let found = memmem(position, end - position, okStatus, okStatus.count) {
      total += 1
      position = UnsafeRawPointer(found) + okStatus.count
    }
    return total
  }
}
