// Uses jansson as the reference for JSON validity.
import CJansson

/// jansson's result for a text, allowing any top-level value, duplicate names and escaped NUL in strings.
enum JanssonResult {
  case accepts
  case rejects
  /// The text hits a limitation of jansson, so its validity is unknown.
  case unknown

  init(on bytes: UnsafeRawBufferPointer) {
    // jansson skips a NUL byte that it reads twice, so it wrongly accepts "2\0".
    if bytes.contains(0) {
      self = .unknown
      return
    }
    var error = json_error_t()
    let flags = Int(JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL)
    if let value = json_loadb(bytes.baseAddress, bytes.count, flags, &error) {
      jansson_decref(value)
      self = .accepts
      return
    }
    // jansson also rejects valid JSON with numbers that overflow a double, NUL in a name or very deep nesting.
    let own = [json_error_numeric_overflow, json_error_null_byte_in_key, json_error_stack_overflow]
    self = own.contains(json_error_code(&error)) ? .unknown : .rejects
  }
}
