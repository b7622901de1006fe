// Checks appends against the fixed content type of their stream.
import GatewayCore

extension Stream {
  /// Whether the stream has no fixed content type, or has `application/json`.
  var acceptsJSON: Bool {
    guard let fixed = spec.lifecycle.contentType else { return true }
    return fixed == "application/json"
  }

  /// Compares a request's `Content-Type` with the stream's, ignoring case and parameters.
  /// - Parameter isJSON: Whether all records are JSON values. A stream of `application/json` then accepts them in any
  ///   batch format, such as NDJSON.
  /// - Throws: `content_type_mismatch`
  func checkContentType(_ declared: String?, isJSON: @autoclosure () -> Bool = false)
    throws(Problem)
  {
    guard let fixed = spec.lifecycle.contentType else { return }
    if acceptsJSON, isJSON() { return }
    if let declared, MediaType(declared).essence == fixed { return }
    // A list of records declares its type in a parameter, which lets a copy keep keys and headers.
    if !acceptsJSON, let declared,
      MediaType(declared).essence == "application/vnd.millrace.records+json",
      MediaType.parameter("stream_type", in: declared) == fixed
    {
      return
    }
    throw Problem(
      .contentTypeMismatch,
      "The stream \"\(name)\" accepts only \(fixed), but the request has "
        + (declared.map { "the content type \($0)" } ?? "no content type")
        + ". Send \(fixed), or append to another stream.",
      facts: [("content_type", .text(fixed))])
  }
}
