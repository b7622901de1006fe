// The NATS subject of a catalog entry.
import Wire

struct MetaSubject: Hashable {
  var bucket: String
  var key: String

  /// `meta.<bucket>.<key>`, with the special characters of both parts percent-encoded.
  var text: String { "meta.\(Self.escape(bucket)).\(Self.escape(key))" }

  init(_ bucket: String, _ key: String) {
    precondition(!bucket.isEmpty && !key.isEmpty, "an entry has a bucket and a key")
    self.bucket = bucket
    self.key = key
  }

  /// Returns nil if the subject does not belong to an entry.
  init?(parsing text: String) {
    let tokens = text.split(separator: ".", omittingEmptySubsequences: false)
    guard tokens.count == 3, tokens[0] == "meta", let bucket = Self.unescape(tokens[1]),
      let key = Self.unescape(tokens[2]), !bucket.isEmpty, !key.isEmpty
    else { return nil }
    self.init(bucket, key)
  }

  private static func escape(_ text: String) -> String { text.percentEncoded(keeping: "_-~") }

  private static func unescape(_ token: Substring) -> String? {
    var bytes: [UInt8] = []
    var remaining = token.utf8
    while let byte = remaining.popFirst() {
      guard byte == UInt8(ascii: "%") else {
        bytes.append(byte)
        continue
      }
      let digits = Substring(remaining.prefix(2))
      guard digits.utf8.count == 2, let value = UInt8(digits, radix: 16) else { return nil }
      bytes.append(value)
      remaining = remaining.dropFirst(2)
    }
    return String(validating: bytes, as: UTF8.self)
  }
}
