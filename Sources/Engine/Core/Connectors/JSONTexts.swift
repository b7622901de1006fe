// Converts between lists of strings and JSON arrays.

import Wire

extension JSONValue {
  package static func texts(_ texts: [String]) -> JSONValue { .array(texts.map { .string($0) }) }

  /// The value as an array of strings, or nil if it is not one.
  package var asTexts: [String]? {
    guard let elements = asArray else { return nil }
    let texts = elements.compactMap(\.asString)
    return texts.count == elements.count ? texts : nil
  }
}
