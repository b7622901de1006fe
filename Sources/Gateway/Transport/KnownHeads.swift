// The heads that a loop has read lately. A producer sends the same one with every record, but for the body's length:
// finding it again costs a tenth of reading it, and whatever was worked out from it is found along.
import Glibc
import Wire

/// A request's head as it came, in whichever protocol, with the length of its body cut out.
struct HeadText {
  /// Longer ones are read each time. A signed token has room.
  static let bytesMax = 2 << 10

  let before: UnsafeRawBufferPointer
  let after: UnsafeRawBufferPointer
  /// 0 if it does not say.
  let bodyBytes: Int

  /// One that says no length.
  init(_ whole: Slice<UnsafeRawBufferPointer>) {
    before = UnsafeRawBufferPointer(rebasing: whole)
    after = UnsafeRawBufferPointer(rebasing: whole.suffix(0))
    bodyBytes = 0
  }

  /// nil unless `digits` are a length above zero, as it is commonly written.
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

/// Belongs to one event loop. Only heads without a fault are kept, and only what their bytes say: who may do what is
/// judged anew for each request.
final class KnownHeads<Head> {
  private final class Known {
    let text: [UInt8]
    let cut: Int
    let head: Head

    init(_ text: HeadText, _ head: Head) {
      self.text = Array(text.before) + text.after
      cut = text.before.count
      self.head = head
    }

    func isOf(_ other: HeadText) -> Bool {
      cut == other.before.count && text.count - cut == other.after.count
        && text.withUnsafeBytes { own in
          memcmp(own.baseAddress!, other.before.baseAddress!, cut) == 0
            && memcmp(own.baseAddress! + cut, other.after.baseAddress!, own.count - cut) == 0
        }
    }
  }

  private struct Place {
    var known: Known?
    var hash: UInt64 = 0
    /// Of the last head that was looked for here in vain.
    var missed: UInt64 = 0
  }

  private var places = [Place](repeating: Place(), count: 512)
  /// Nobody outside can aim at a place, or have bytes compared with somebody else's token.
  private let seed = SecretBytes.generate(count: 8).withUnsafeBytes {
    $0.loadUnaligned(as: UInt64.self)
  }

  enum Finding {
    case known(Head)
    case new
    /// It came last time, too: worth keeping. Most that come once hold a key or a sequence number.
    case repeated
  }

  func find(_ text: HeadText) -> Finding {
    let (hash, index) = place(of: text)
    if places[index].hash == hash, let known = places[index].known, known.isOf(text) {
      places[index].missed = 0
      return .known(known.head)
    }
    if places[index].missed == hash { return .repeated }
    places[index].missed = hash
    return .new
  }

  func keep(_ head: Head, of text: HeadText) {
    let (hash, index) = place(of: text)
    places[index] = Place(known: Known(text, head), hash: hash)
  }

  private func place(of text: HeadText) -> (hash: UInt64, index: Int) {
    let hash = KeyHash.xxh64(text.after, seed: KeyHash.xxh64(text.before, seed: seed))
    return (hash, Int(truncatingIfNeeded: hash) & (places.count - 1))
  }
}
