// Decides whether text in the charset that a request declares can be added to a stream.
import GatewayCore

/// The text that has the same meaning in a request's charset and in a stream's.
package enum CharsetOverlap: Sendable {
  case everything, ascii, nothing

  /// The charsets in which all bytes below 0x80 are ASCII if no other byte occurs, without punctuation. UTF-16, UTF-32,
  /// UTF-7, ISO 2022 and EBCDIC are not among them.
  private static let asciiSupersets: Set<String> = {
    var names: Set<String> = [
      "utf8", "ascii", "usascii", "ansix341968", "iso646us", "koi8r", "koi8u", "macintosh",
      "macroman", "tis620", "gb2312", "gbk", "gb18030", "big5", "big5hkscs", "eucjp", "euckr",
      "euccn", "euctw", "ksc56011987", "shiftjis", "sjis", "windows31j",
    ]
    for part in 1...16 { names.insert("iso8859\(part)") }
    for number in 1...10 { names.insert("latin\(number)") }
    for page in [437, 850, 852, 855, 857, 858, 866, 874, 932, 936, 949, 950] + Array(1250...1258) {
      names.formUnion(["windows\(page)", "cp\(page)", "ibm\(page)"])
    }
    return names
  }()

  fileprivate static func extendsASCII(_ charset: String) -> Bool {
    asciiSupersets.contains(charset.filter { $0.isLetter || $0.isNumber })
  }
}

extension Stream {
  /// A charset that was not declared matches every other. An unknown one matches only itself.
  /// - Parameter charset: Must be in lower case.
  package func overlap(withCharset charset: String?) -> CharsetOverlap {
    guard let charset, let own = spec.lifecycle.charset, charset != own else { return .everything }
    if StreamLifecycle.isUTF8(charset: charset), StreamLifecycle.isUTF8(charset: own) {
      return .everything
    }
    return CharsetOverlap.extendsASCII(charset) && CharsetOverlap.extendsASCII(own)
      ? .ascii : .nothing
  }
}
