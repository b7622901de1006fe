// Redacts secrets from log lines and error messages.
import Wire

/// Recognizes each secret in plain text and in its JSON, URL and base64 encodings.
package struct SecretRedactor: Sendable {
  private struct Pattern: Hashable {
    let bytes: [UInt8]
    /// Whether the pattern matches only whole words, because it is short enough to occur in unrelated text.
    let isWord: Bool
  }

  /// Sorted by first byte, then by descending length.
  private let patterns: [Pattern]
  /// For each byte, the range of patterns that start with it.
  private let patternRanges: [Range<Int>]
  /// A bitmap of the patterns' first two bytes, which rules out most positions with one lookup.
  private let pairs: [UInt64]

  /// Shorter secrets are redacted only as whole words.
  static let anywhereBytesMin = 4

  /// A redactor that changes nothing.
  package static let none = SecretRedactor(secrets: [])

  package init(secrets: [String]) {
    var found: Set<Pattern> = []
    for secret in secrets where !secret.isEmpty {
      for form in SecretEncodings.all(of: secret) {
        found.insert(Pattern(bytes: form, isWord: secret.utf8.count < Self.anywhereBytesMin))
      }
    }
    patterns = found.sorted { ($0.bytes[0], $1.bytes.count) < ($1.bytes[0], $0.bytes.count) }
    var patternRanges = Array(repeating: 0..<0, count: 256)
    var pairs = Array(repeating: UInt64(0), count: 1024)
    for (index, pattern) in patterns.enumerated() {
      let first = Int(pattern.bytes[0])
      patternRanges[first] =
        (patternRanges[first].isEmpty ? index : patternRanges[first].lowerBound)..<(index + 1)
      // A one-byte pattern can be followed by any byte.
      let seconds =
        pattern.bytes.count > 1 ? Int(pattern.bytes[1])...Int(pattern.bytes[1]) : 0...255
      for second in seconds {
        let pair = first << 8 | second
        pairs[pair >> 6] |= 1 << UInt64(pair & 63)
      }
    }
    self.patternRanges = patternRanges
    self.pairs = pairs
  }

  /// Returns `text` with each secret replaced by `****`.
  package func redact(_ text: String) -> String {
    guard !patterns.isEmpty else { return text }
    var text = text
    let result = text.withUTF8 { redacted($0) }
    return result ?? text
  }

  /// Returns nil if the text contains no secret.
  private func redacted(_ text: UnsafeBufferPointer<UInt8>) -> String? {
    var output: [UInt8] = []
    // Everything before this index has been copied or redacted. Overlapping secrets are redacted completely.
    var done = 0
    pairs.withUnsafeBufferPointer { pairs in
      for at in text.indices {
        let next = at + 1 < text.count ? Int(text[at + 1]) : 0
        let pair = Int(text[at]) << 8 | next
        guard pairs[pair >> 6] >> UInt64(pair & 63) & 1 == 1, let end = match(text, at) else {
          continue
        }
        if at >= done {
          output += text[done..<at]
          output += Specification.mask.utf8
        }
        done = max(done, end)
      }
    }
    guard done > 0 else { return nil }
    output += text[done...]
    return String(decoding: output, as: UTF8.self)
  }

  /// Returns the end of the longest secret that begins at `start`.
  private func match(_ text: UnsafeBufferPointer<UInt8>, _ start: Int) -> Int? {
    for pattern in patterns[patternRanges[Int(text[start])]] {
      let end = start + pattern.bytes.count
      guard end <= text.count, text[start..<end].elementsEqual(pattern.bytes) else { continue }
      if pattern.isWord {
        let isInside =
          start > 0 && Self.isWordByte(text[start - 1])
          || end < text.count && Self.isWordByte(text[end])
        if isInside { continue }
      }
      return end
    }
    return nil
  }

  private static func isWordByte(_ byte: UInt8) -> Bool {
    byte.isAlphanumeric || byte == UInt8(ascii: "_") || byte >= 0x80
  }
}
