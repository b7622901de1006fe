// Recognizes JSON objects that were appended with another content type, as browsers send them.
import Wire

extension RecordView {
  /// The value without surrounding whitespace, if it is a JSON object although its content type is not JSON. It can
  /// contain line breaks.
  package var labelledObject: UnsafeRawBufferPointer? {
    guard contentType != nil, value.first(where: { $0 > 32 }) == UInt8(ascii: "{"),
      let extent = try? JSONScanner.recordExtent(value)
    else { return nil }
    return UnsafeRawBufferPointer(rebasing: value[extent.range])
  }
}
