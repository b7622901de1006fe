// Recognizes erased record keys, by themselves and as parts of the keys of a view's rows.
import Wire

package struct ErasedKeySet: Sendable {
  private let keysByHash: [UInt64: [ErasedKey]]

  package init(_ keys: [ErasedKey]) { keysByHash = Dictionary(grouping: keys, by: \.hash) }

  package func contains(_ key: UnsafeRawBufferPointer) -> Bool {
    keysByHash[KeyHash.xxh64(key)]?.contains { $0.matches(key) } ?? false
  }
}

/// Decodes what `GroupKey` has written for a term that is `_key`.
package struct RowKeyLayout: Sendable, Equatable {
  /// False if the row has the unchanged key of its record.
  package var isEncoded: Bool
  /// The elements that are record keys, if the row's key is an array of several terms.
  package var positions: [Int]

  package static let recordKey = RowKeyLayout(isEncoded: false, positions: [])
  package static let soleTerm = RowKeyLayout(isEncoded: true, positions: [])

  package init(isEncoded: Bool = true, positions: [Int]) {
    (self.isEncoded, self.positions) = (isEncoded, positions)
  }

  package func matches(_ rowKey: UnsafeRawBufferPointer, _ keys: ErasedKeySet) -> Bool {
    guard isEncoded else { return keys.contains(rowKey) }
    guard positions.isEmpty else {
      return positions.contains {
        Self.text(at: $0, in: rowKey)?.withUnsafeBytes(keys.contains) ?? false
      }
    }
    if let text = Self.quotedText(rowKey) { return text.withUnsafeBytes(keys.contains) }
    return keys.contains(rowKey) && !rowKey.elementsEqual("null".utf8)
  }

  /// Returns nil unless `array` is an array with text at this position.
  package static func text(at position: Int, in array: UnsafeRawBufferPointer) -> [UInt8]? {
    guard array.first == UInt8(ascii: "[") else { return nil }
    var (element, start, depth, isInString, index) = (0, 1, 0, false, 1)
    while index < array.count {
      switch Unicode.Scalar(array[index]) {
      case "\\" where isInString: index += 1
      case "\"": isInString.toggle()
      case _ where isInString: break
      case "[", "{": depth += 1
      case "]" where depth > 0, "}" where depth > 0: depth -= 1
      case "," where depth == 0, "]":
        if element == position { return quotedText(.init(rebasing: array[start..<index])) }
        (element, start) = (element + 1, index + 1)
      default: break
      }
      index += 1
    }
    return nil
  }

  /// Decodes a JSON string, or the hexadecimal form of text that is not UTF-8.
  private static func quotedText(_ term: UnsafeRawBufferPointer) -> [UInt8]? {
    if term.first == UInt8(ascii: "\"") {
      return (try? JSONScanner.recordExtent(term)) == nil ? nil : JSONScanner.unescaped(term)
    }
    guard term.starts(with: "t'".utf8) else { return nil }
    return stride(from: 2, to: term.count - 2, by: 2).compactMap {
      UInt8(String(decoding: term[$0..<$0 + 2], as: UTF8.self), radix: 16)
    }
  }
}
