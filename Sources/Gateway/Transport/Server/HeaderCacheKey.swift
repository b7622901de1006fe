// The key of the header cache: the bytes of a request head, without the values that change with each request.

/// Built in place for one head at a time. The caller passes the head to `begin`, removes values from it in order, and
/// calls `finish`. The head's bytes must stay valid until the lookup has ended.
final class HeaderCacheKey {
  /// Longer heads are not cached. The limit leaves enough space for a JWT.
  static let bytesMax = 2 << 10

  /// Replaces a removed value. It is neither valid HTTP/1 text nor a possible length in an HTTP/2 head's buffer.
  private static let marker = UInt16.max

  /// A marker can be longer than the value that it replaces.
  private let storage = UnsafeMutableRawBufferPointer.allocate(
    byteCount: 2 * bytesMax, alignment: 1)
  private var count = 0
  private var head = UnsafeRawBufferPointer(start: nil, count: 0)
  /// The position in `head` up to which bytes have been copied or removed.
  private var position = 0
  /// The removed values other than the `content-length`, in order.
  private(set) var values: [UnsafeRawBufferPointer] = []
  /// The `content-length`, or 0 if there is none.
  private(set) var bodyBytes = 0

  deinit { storage.deallocate() }

  var text: UnsafeRawBufferPointer { UnsafeRawBufferPointer(rebasing: storage[..<count]) }

  func begin(_ head: UnsafeRawBufferPointer) {
    precondition(head.count <= Self.bytesMax, "the head is too long to be cached")
    self.head = head
    (count, position, bodyBytes) = (0, 0, 0)
    if !values.isEmpty { values.removeAll(keepingCapacity: true) }
  }

  /// Removes the value of `content-length`, and the `prefixBytes` before it.
  /// - Returns: False unless it is the first such value, and a positive number of at most nine digits without leading
  ///   zeros.
  func removeLength(at range: Range<Int>, prefixBytes: Int = 0) -> Bool {
    guard bodyBytes == 0, (1...9).contains(range.count), head[range.lowerBound] != UInt8(ascii: "0")
    else { return false }
    var number = 0
    for digit in head[range] {
      guard digit &- 48 < 10 else { return false }
      number = number &* 10 &+ Int(digit &- 48)
    }
    bodyBytes = number
    remove((range.lowerBound - prefixBytes)..<range.upperBound)
    return true
  }

  /// Removes the value of a header for which `isPerRequest` is true, and the `prefixBytes` before it.
  /// - Returns: False if the value needs the parser, because it is empty, is not ASCII, or begins or ends with a blank.
  func removeValue(at range: Range<Int>, prefixBytes: Int = 0) -> Bool {
    let value = UnsafeRawBufferPointer(rebasing: head[range])
    guard let first = value.first, first > 32, value[value.count - 1] > 32,
      FieldText.isValue(value) == (true, true)
    else { return false }
    values.append(value)
    remove((range.lowerBound - prefixBytes)..<range.upperBound)
    return true
  }

  /// Completes the key of a head that ends at `end`.
  func finish(at end: Int) { copy(upTo: end) }

  private func remove(_ range: Range<Int>) {
    copy(upTo: range.lowerBound)
    storage.storeBytes(of: Self.marker, toByteOffset: count, as: UInt16.self)
    count += 2
    position = range.upperBound
  }

  private func copy(upTo end: Int) {
    UnsafeMutableRawBufferPointer(rebasing: storage[count...])
      .copyMemory(from: UnsafeRawBufferPointer(rebasing: head[position..<end]))
    count += end - position
  }

  /// Whether the header that `text` starts with usually has a new value in each request: a key, a sequence number, a
  /// trace ID or a signature. Neither the transport nor `HeadInfo` may depend on the value of such a header.
  @inline(__always)
  static func isPerRequest(_ text: UnsafeRawBufferPointer) -> Bool {
    func starts(with prefix: StaticString) -> Bool {
      let count = prefix.utf8CodeUnitCount
      return text.count >= count && FieldText.matches(.init(rebasing: text[..<count]), prefix)
    }
    guard let first = text.first else { return false }
    return switch first | 0x20 {
    case UInt8(ascii: "c"): starts(with: "ce-")
    case UInt8(ascii: "i"): starts(with: "idempotency-key")
    case UInt8(ascii: "p"): starts(with: "producer-seq")
    case UInt8(ascii: "r"): starts(with: "record-") || starts(with: "request-id")
    case UInt8(ascii: "s"):
      starts(with: "stream-seq") || starts(with: "stripe-") || starts(with: "svix-")
    case UInt8(ascii: "t"): starts(with: "traceparent")
    case UInt8(ascii: "w"): starts(with: "webhook-")
    case UInt8(ascii: "x"): starts(with: "x-")
    default: false
    }
  }
}
