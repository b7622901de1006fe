// Caches parsed request heads. A producer sends the same head with every record, except for the body length and a few
// values such as the record key. A lookup costs far less than parsing, and also finds what was derived from the head.
import Glibc
import Wire

/// An HTTP/1 or HTTP/2 head.
protocol ParsedHead {
  var request: RequestHead { get set }
}

extension HTTP1Head: ParsedHead {}
extension HTTP2Head: ParsedHead {}

/// Confined to one event loop. The cache holds only valid heads, and only what follows from their bytes. Authorization
/// is still checked for every request.
final class HeaderCache<Head: ParsedHead> {
  private final class Entry {
    let text: [UInt8]
    let head: Head
    /// The indexes of the headers whose values are not part of the key.
    let perRequestFields: [Int]

    init(_ key: HeaderCacheKey, _ head: Head) {
      text = Array(key.text)
      self.head = head
      let fields = head.request.sharedHeaders.fields
      perRequestFields = fields.indices.filter { index in
        var name = fields[index].name
        return name.withUTF8 { HeaderCacheKey.isPerRequest(UnsafeRawBufferPointer($0)) }
      }
    }

    /// Comparing the number of values rejects a request that contains the key's marker itself.
    func matches(_ key: HeaderCacheKey) -> Bool {
      text.count == key.text.count && perRequestFields.count == key.values.count
        && memcmp(text, key.text.baseAddress!, text.count) == 0
    }
  }

  private struct Slot {
    var known: Entry?
    var hash: UInt64 = 0
    /// The hash of the last head that missed in this slot.
    var missed: UInt64 = 0
  }

  /// The key that `find` and `keep` use.
  let key = HeaderCacheKey()
  private var slots = [Slot](repeating: Slot(), count: 512)
  /// A secret seed prevents a client from targeting a slot, and so from timing comparisons with another client's token.
  private let seed = SecretBytes.generate(count: 8).withUnsafeBytes {
    $0.loadUnaligned(as: UInt64.self)
  }

  enum Lookup {
    /// The head's `request` has the values of the request that was looked up.
    case known(Head)
    case new
    /// The head missed twice in a row and is worth caching.
    case repeated
  }

  func find() -> Lookup {
    let (hash, index) = slot
    if slots[index].hash == hash, let known = slots[index].known, known.matches(key) {
      slots[index].missed = 0
      var head = known.head
      if !key.values.isEmpty {
        head.request = head.request.replacing(known.perRequestFields, with: key.values)
      }
      head.request = head.request.with(bodyBytes: key.bodyBytes)
      return .known(head)
    }
    if slots[index].missed == hash { return .repeated }
    slots[index].missed = hash
    return .new
  }

  func keep(_ head: Head) {
    let (hash, index) = slot
    slots[index] = Slot(known: Entry(key, head), hash: hash)
  }

  private var slot: (hash: UInt64, index: Int) {
    let hash = KeyHash.xxh64(key.text, seed: seed)
    return (hash, Int(truncatingIfNeeded: hash) & (slots.count - 1))
  }
}
