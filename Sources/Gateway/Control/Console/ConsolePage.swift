// Serves the web console, the API reference and the TypeScript client with a strict Content Security Policy.
import NIOCore
import Wire

enum ConsolePage {
  /// Allows only scripts, styles, images and connections from this server. Trusted Types without any policy make the
  /// browser reject every attempt to turn a string into markup or code.
  private static let policy =
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    + "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    + "require-trusted-types-for 'script'; trusted-types 'none'"

  /// `GET /` and `GET /console`. The query string is left for the page's script.
  static func home(_ request: Request) throws(Problem) {
    try respond(request, with: "index.html")
  }

  /// `GET /console/{page}` and `GET /console/{page}/{name}`. Every page is the same document, whose script loads the
  /// module `pages/PAGE.js`.
  static func page(_ request: Request) throws(Problem) {
    let page = request.head.path.split(separator: "/")[1]
    guard ConsoleFile.all["pages/\(page).js"] != nil else {
      throw Problem(.notFound, "The console has no such page. Open /console to see all pages.")
    }
    try home(request)
  }

  /// `GET /console/assets/{folder}/{file}`.
  static func asset(_ request: Request) throws(Problem) {
    try respond(request, with: String(request.head.path.dropFirst("/console/assets/".count)))
  }

  /// `GET /docs`: the API reference, which renders `openapi.yaml`.
  static func docs(_ request: Request) throws(Problem) {
    try respond(request, with: "docs.html")
  }

  /// `GET /millrace.js`: the TypeScript client, which pages of the allowed origins can import.
  static func client(_ request: Request) throws(Problem) {
    try respond(request, with: "millrace.js")
  }

  private static func respond(_ request: Request, with path: String) throws(Problem) {
    guard let file = ConsoleFile.all[path] else {
      throw Problem(
        .notFound, "The console has no such file. If the server was upgraded, reload the page.")
    }
    var headers = Headers([
      ("etag", "W/" + file.opaqueTag), ("cache-control", "no-cache"), ("vary", "Accept-Encoding"),
      ("content-security-policy", policy), ("x-content-type-options", "nosniff"),
      ("referrer-policy", "no-referrer"),
    ])
    let known = request.head.headers.all("if-none-match").joined(separator: ",")
    if EntityTags(known).matchesWeakly(file.opaqueTag) { return request.respond(304, headers, nil) }
    headers.fields.append(("content-type", file.contentType))
    guard AcceptEncoding(request.head.headers).allows(.gzip) else {
      return request.respond(200, headers, file.plain)
    }
    headers.fields.append(("content-encoding", "gzip"))
    request.respond(200, headers, file.compressed)
  }
}
