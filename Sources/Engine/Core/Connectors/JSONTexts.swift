// Reads lists of strings from the JSON settings of connectors and inboxes.

import Wire

extension JSONValue {
  /// The value as an array of strings, or nil if it is not one.
  public var asTexts: [String]? {
    guard let elements = asArray else { return nil }
    let texts = elements.compactMap(\.asString)
    return texts.count == elements.count ? texts : nil
  }
}
