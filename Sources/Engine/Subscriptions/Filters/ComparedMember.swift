// Finds the member of a JSON value that a filter compares with a constant, as SQL would find it.
import Wire

package enum ComparedMember {
  /// The JSON text with its quotes, borrowed from the document.
  case string(UnsafeRawBufferPointer)
  case boolean(Bool)
  case number(String)
  /// The member is missing, null, an object or an array, and so equals no constant.
  case other
  /// Only SQL can decide, because it follows a path into a string that contains JSON.
  case unknown

  package init(at path: [String], in document: UnsafeRawBufferPointer) {
    var json = document
    for name in path {
      let isString = json.first(where: { $0 > 32 }) == UInt8(ascii: "\"")
      guard !isString, let range = JSONScanner.locate(JSONPointer(tokens: [name]), in: json) else {
        self = isString ? .unknown : .other
        return
      }
      json = UnsafeRawBufferPointer(rebasing: json[range])
    }
    self =
      switch Unicode.Scalar(json[0]) {
      case "\"": .string(json)
      case "t": .boolean(true)
      case "f": .boolean(false)
      case "n", "{", "[": .other
      default: .number(String(decoding: json, as: UTF8.self))
      }
  }
}
