// Caches parsed request heads. A producer sends the same head with every record, except for the body length. A lookup
// costs a tenth of parsing, and also finds the values that were derived from the head.
import Glibc
import Wire

/// The cache key: the raw bytes of an HTTP/1 or HTTP/2 request head, without the digits of the body length.
struct HeaderCacheKey {
  /// Longer heads are not cached. The limit leaves enough space for a JWT.
  static let bytesMax = 2 << 10

  let before: UnsafeRawBufferPointer
  let after: UnsafeRawBufferPointer
  /// The `content-length`, or 0 if there is none.
  let bodyBytes: Int

  /// Creates the key for a head without a `content-length`.
  init(_ whole: Slice<UnsafeRawBufferPointer>) {
    before = UnsafeRawBufferPointer(rebasing: whole)
    after = UnsafeRawBufferPointer(rebasing: whole.suffix(0))
    bodyBytes = 0
  }

  /// Fails unless `digits` is a positive number of at most nine digits, without leading zeros.
  init?(
    _ before: Slice<UnsafeRawBufferPointer>, _ digits: Slice<UnsafeRawBufferPointer>,
    _ after: Slice<UnsafeRawBufferPointer>
  ) {
    guard (1...9).contains(digits.count), digits.first != UInt8(ascii: "0") else { return nil }
    var number = 0
    for digit in digits {
      guard digit &- 48 < 10 else { return nil }
      number = number &* 10 &+ Int(digit &- 48)
    }
    self.before = UnsafeRawBufferPointer(rebasing: before)
    self.after = UnsafeRawBufferPointer(rebasing: after)
    bodyBytes = number
  }
}

/// Confined to one event loop. The cache holds only valid heads, and only what follows from their bytes. Authorization
/// is still checked for every request.
final class HeaderCache<Head> {
  private final class Entry {
    let text: [UInt8]
    let cut: Int
    let head: Head

    init(_ text: HeaderCacheKey, _ head: Head) {
      self.text = Array(text.before) + text.after
      cut = text.before.count
      self.head = head
    }

    func matches(_ other: HeaderCacheKey) -> Bool {
      cut == other.before.count && text.count - cut == other.after.count
        && text.withUnsafeBytes { own in
          memcmp(own.baseAddress!, other.before.baseAddress!, cut) == 0
            && memcmp(own.baseAddress! + cut, other.after.baseAddress!, own.count - cut) == 0
        }
    }
  }

  private struct Slot {
    var known: Entry?
    var hash: UInt64 = 0
    /// The hash of the last head that missed in this slot.
    var missed: UInt64 = 0
  }

  private var slots = [Slot](repeating: Slot(), count: 512)
  /// A secret seed prevents a client from targeting a slot, and so from timing comparisons with another client's token.
  private let seed = SecretBytes.generate(count: 8).withUnsafeBytes {
    $0.loadUnaligned(as: UInt64.self)
  }

  enum Lookup {
    case known(Head)
    case new
    /// The head missed twice in a row and is worth caching. Heads that occur once usually hold a key or sequence
    /// number.
    case repeated
  }

  func find(_ text: HeaderCacheKey) -> Lookup {
    let (hash, index) = slot(of: text)
    if slots[index].hash == hash, let known = slots[index].known, known.matches(text) {
      slots[index].missed = 0
      return .known(known.head)
    }
    if slots[index].missed == hash { return .repeated }
    slots[index].missed = hash
    return .new
  }

  func keep(_ head: Head, of text: HeaderCacheKey) {
    let (hash, index) = slot(of: text)
    slots[index] = Slot(known: Entry(text, head), hash: hash)
  }

  private func slot(of text: HeaderCacheKey) -> (hash: UInt64, index: Int) {
    let hash = KeyHash.xxh64(text.after, seed: KeyHash.xxh64(text.before, seed: seed))
    return (hash, Int(truncatingIfNeeded: hash) & (slots.count - 1))
  }
}
