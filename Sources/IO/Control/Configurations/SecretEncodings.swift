// Lists the encodings in which a program might print a secret: in JSON strings, URLs and headers.
import NIOCore
import Wire

enum SecretEncodings {
  /// Shorter lines of a secret, and shorter base64 fragments, would match unrelated text.
  private static let fragmentBytesMin = 8

  /// Returns every encoding of `secret`. None is empty.
  static func all(of secret: String) -> Set<[UInt8]> {
    var forms = encoded(secret)
    // A PEM key can be logged line by line.
    let lines = secret.split(whereSeparator: \.isNewline)
    if lines.count > 1 {
      for line in lines where line.utf8.count >= fragmentBytesMin {
        forms.formUnion(encoded(String(line)))
      }
    }
    return forms
  }

  private static func encoded(_ secret: String) -> Set<[UInt8]> {
    var texts: Set<String> = [secret]
    let json = jsonContent(secret)
    let ascii = asciiOnly(json)
    for text in [json, ascii] {
      texts.insert(text)
      texts.insert(escapingSlashes(text))
    }
    // These are the variants of RFC 3986, Python's `quote`, JavaScript's `encodeURIComponent` and HTML forms.
    texts.insert(percentEncoded(secret, keeping: ""))
    texts.insert(percentEncoded(secret, keeping: "", digits: "0123456789abcdef"))
    texts.insert(percentEncoded(secret, keeping: "/"))
    texts.insert(percentEncoded(secret, keeping: "!'()*"))
    texts.insert(percentEncoded(secret, keeping: "", space: "+"))
    return Set(texts.map { Array($0.utf8) }).union(base64(Array(secret.utf8)))
  }

  // MARK: JSON

  private static func jsonContent(_ secret: String) -> String {
    var buffer = ByteBuffer()
    JSONText.writeEscapedString(secret, into: &buffer)
    return String(String(buffer: buffer).dropFirst().dropLast())
  }

  /// Escapes all non-ASCII characters as `\uXXXX`, as Python does.
  private static func asciiOnly(_ text: String) -> String {
    text.utf16.reduce(into: "") { result, unit in
      if let scalar = Unicode.Scalar(unit), scalar.isASCII {
        result.unicodeScalars.append(scalar)
      } else {
        let digits = String(unit, radix: 16)
        result += "\\u" + String(repeating: "0", count: 4 - digits.count) + digits
      }
    }
  }

  private static func escapingSlashes(_ text: String) -> String {
    text.split(separator: "/", omittingEmptySubsequences: false).joined(separator: "\\/")
  }

  // MARK: URLs

  private static func percentEncoded(
    _ secret: String, keeping kept: String, space: String = "%20",
    digits: String = "0123456789ABCDEF"
  ) -> String {
    let digits = Array(digits.unicodeScalars)
    let kept = Set((kept + "-._~").utf8)
    return secret.utf8.reduce(into: "") { result, byte in
      switch byte {
      case UInt8(ascii: "0")...UInt8(ascii: "9"), UInt8(ascii: "a")...UInt8(ascii: "z"),
        UInt8(ascii: "A")...UInt8(ascii: "Z"):
        result.unicodeScalars.append(Unicode.Scalar(byte))
      case _ where kept.contains(byte): result.unicodeScalars.append(Unicode.Scalar(byte))
      case UInt8(ascii: " "): result += space
      default:
        result += "%"
        result.unicodeScalars.append(digits[Int(byte >> 4)])
        result.unicodeScalars.append(digits[Int(byte & 15)])
      }
    }
  }

  // MARK: Base64

  /// Returns the secret's own base64, and its fragments inside a longer text such as `user:password`. There is one
  /// fragment for each of the three alignments, without the characters that depend on neighbouring bytes.
  private static func base64(_ secret: [UInt8]) -> Set<[UInt8]> {
    var forms: Set<[UInt8]> = []
    for alphabet in [Base64.Alphabet.standard, .url] {
      for before in 0..<3 {
        let bytes = Array(repeating: 0, count: before) + secret
        let text = Array(bytes.withUnsafeBytes { Base64.encode($0, alphabet) }.utf8)
        if before == 0 { forms.insert(text) }
        let own = text[(before * 8 + 5) / 6..<bytes.count * 8 / 6]
        if own.count >= fragmentBytesMin { forms.insert(Array(own)) }
      }
    }
    return forms
  }
}
