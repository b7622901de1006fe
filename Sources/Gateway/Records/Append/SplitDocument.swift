// Takes apart a JSON document that wraps an array of records.
import GatewayCore
import NIOCore
import Wire

/// In the pointer, the token `*` stands for each element of an array, as in `/resourceLogs/*/scopeLogs/*/logRecords`.
///
/// An element's envelope is the document with the element's own array emptied, and with only the enclosing element
/// in each array that `*` selects. The elements and their envelopes together contain all data of the document.
struct SplitDocument {
  /// The record header that holds the envelope.
  static let envelopeHeader = "event-envelope"

  typealias Bytes = UnsafeRawBufferPointer
  private let json: UnsafeRawBufferPointer
  private let tokens: ArraySlice<String>

  /// - Parameter json: One validated value without line breaks or surrounding whitespace.
  init(json: UnsafeRawBufferPointer, at pointer: JSONPointer) {
    self.json = json
    tokens = pointer.tokens[...]
  }

  /// Whether the pointer selects at least one array.
  var hasArray: Bool { Self.hasArray(json, tokens) }

  /// Calls `body` with each element, and with its envelope unless the array is all that the document contains. A value
  /// that lacks the array is passed as one element, so that it is not lost.
  func forEach(
    _ body: (_ element: UnsafeRawBufferPointer, _ envelope: ByteBuffer?) throws(Problem) -> Void
  ) throws(Problem) {
    try Self.visit(json, tokens, within: [], body)
  }

  /// Returns the first array on the path, and the tokens that apply to each of its elements, if `*` follows it.
  private static func array(
    in value: Bytes, _ tokens: ArraySlice<String>
  ) -> (range: Range<Int>, rest: ArraySlice<String>?)? {
    for end in tokens.indices.filter({ tokens[$0] == "*" }) + [tokens.endIndex] {
      let pointer = JSONPointer(tokens: Array(tokens[..<end]))
      guard let range = JSONScanner.locate(pointer, in: value) else { return nil }
      // In an object, `*` is an ordinary name.
      guard value[range.lowerBound] == UInt8(ascii: "[") else { continue }
      return (range, end == tokens.endIndex ? nil : tokens[(end + 1)...])
    }
    return nil
  }

  private static func hasArray(_ value: Bytes, _ tokens: ArraySlice<String>) -> Bool {
    guard let (range, rest) = array(in: value, tokens) else { return false }
    guard let rest else { return true }
    let array = Bytes(rebasing: value[range])
    var isFound = false
    JSONScanner.forEachElement(in: array) {
      isFound = hasArray(Bytes(rebasing: array[$0]), rest)
      return !isFound
    }
    return isFound
  }

  /// - Parameter outer: The text on both sides of each enclosing array's content, outermost first.
  private static func visit(
    _ value: Bytes, _ tokens: ArraySlice<String>, within outer: [(before: Bytes, after: Bytes)],
    _ body: (Bytes, ByteBuffer?) throws(Problem) -> Void
  ) throws(Problem) {
    guard let (range, rest) = array(in: value, tokens) else {
      return try body(value, envelope(outer))
    }
    let array = Bytes(rebasing: value[range])
    let outer = outer + [sides(of: range, in: value)]
    // Built on first use, so that the work stays proportional to the output.
    var shared: ByteBuffer??
    try JSONScanner.forEachElement(in: array) { range throws(Problem) in
      let element = Bytes(rebasing: array[range])
      if let rest {
        try visit(element, rest, within: outer, body)
      } else {
        let text = shared ?? envelope(outer)
        shared = .some(text)
        try body(element, text)
      }
      return true
    }
  }

  /// Returns the text of `value` on both sides of the content of the array at `range`.
  static func sides(of range: Range<Int>, in value: Bytes) -> (before: Bytes, after: Bytes) {
    (Bytes(rebasing: value[...range.lowerBound]), Bytes(rebasing: value[(range.upperBound - 1)...]))
  }

  /// Returns nil if the sides contain no data.
  static func envelope(_ sides: [(before: Bytes, after: Bytes)]) -> ByteBuffer? {
    var text = ByteBuffer()
    for side in sides { text.writeBytes(side.before) }
    for side in sides.reversed() { text.writeBytes(side.after) }
    // Any other member or element needs a comma.
    return text.readableBytesView.contains(UInt8(ascii: ",")) ? text : nil
  }
}
