// A byte sequence that identifies a record, so that a search can find its copies in any file.
import Glibc

enum RecordMarker {
  private static let prefix = Array("@rec".utf8)
  private static let digits = 6

  static func bytes(of number: Int) -> [UInt8] {
    let text = String(number)
    return prefix + Array((String(repeating: "0", count: digits - text.count) + text).utf8)
  }

  /// Returns the numbers of all markers in `bytes`.
  static func numbers(in bytes: UnsafeRawBufferPointer) -> [Int] {
    guard let base = bytes.baseAddress else { return [] }
    var (numbers, position) = ([Int](), 0)
    while let found = memchr(base + position, CInt(prefix[0]), bytes.count - position) {
      let start = UnsafeRawPointer(found) - base
      position = start + 1
      guard start + prefix.count + digits <= bytes.count, memcmp(found, prefix, prefix.count) == 0
      else { continue }
      let text = UnsafeRawBufferPointer(start: base + start + prefix.count, count: digits)
      if let number = Int(String(decoding: text, as: UTF8.self)) { numbers.append(number) }
    }
    return numbers
  }
}
