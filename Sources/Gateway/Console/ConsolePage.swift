// Serves the embedded console and API reference pages with a strict Content Security Policy.
import CDocuments
import NIOCore
import Wire

enum ConsolePage {
  /// `GET /`, `GET /console` and `GET /console/tail.html`. The query string is left for the page's script.
  static func tail(_ request: Request) throws(Problem) {
    respond(request, millrace_tail_page, tailPolicy)
  }

  /// `GET /docs`: the API reference, which renders `openapi.yaml`.
  static func docs(_ request: Request) throws(Problem) {
    respond(request, millrace_docs_page, docsPolicy)
  }

  private static func respond(_ request: Request, _ page: millrace_document, _ policy: String) {
    request.respond(
      200,
      Headers([
        ("content-type", "text/html; charset=utf-8"), ("cache-control", "no-cache"),
        ("content-security-policy", policy), ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
      ]), ByteBuffer(bytes: page.bytes))
  }

  /// Allows only the page's own script and style, identified by their hashes, and connections to this server.
  static let tailPolicy = policy(of: String(decoding: millrace_tail_page.bytes, as: UTF8.self))
  private static let docsPolicy = policy(
    of: String(decoding: millrace_docs_page.bytes, as: UTF8.self))

  static func policy(of page: String) -> String {
    "default-src 'none'; script-src \(source("script", page)); style-src \(source("style", page)); "
      + "connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; "
      + "frame-ancestors 'none'"
  }

  private static func source(_ element: String, _ page: String) -> String {
    let bytes = Array(page.utf8)
    guard let start = bytes.firstRange(of: "<\(element)>".utf8)?.upperBound,
      let end = bytes[start...].firstRange(of: "</\(element)>".utf8)?.lowerBound
    else { preconditionFailure("the page has no \(element)") }
    let digest = bytes[start..<end].withUnsafeBytes(Digest.sha256)
    return "'sha256-\(digest.withUnsafeBytes { Base64.encode($0) })'"
  }
}

extension millrace_document {
  var bytes: UnsafeRawBufferPointer { UnsafeRawBufferPointer(start: start, count: count) }
}
