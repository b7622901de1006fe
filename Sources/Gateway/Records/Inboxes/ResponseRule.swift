// Builds the responses that a sender expects to its challenges and events.
import GatewayCore
import NIOCore
import Wire

package struct ResponseRule: Sendable {
  package enum Method: String, CaseIterable, Sendable {
    case get = "GET"
    case post = "POST"
  }

  /// HTML is not offered, and XML has no placeholders, so that a caller's text never becomes markup.
  package enum Format: String, CaseIterable, Sendable { case text, json, xml }

  private static let echoBytesMax = 4096

  package var conditions: [FieldCondition] = []
  package var method = Method.post
  /// Whether the rule applies only to verified requests.
  package var isSigned = true
  /// Where an unsigned challenge must have the inbox's `verify_token`.
  package var token: FieldSource?
  package var status = 200
  /// Nil for a response without a body or content type.
  package var format: Format?
  /// In JSON, each placeholder stands for a whole string.
  package var body: [TemplatePart] = []

  package init() {}

  func matches(_ fields: RequestFields) -> Bool { conditions.allSatisfy { $0.holds(fields) } }

  /// - Parameter key: The key that verified the request's body.
  func response(_ fields: RequestFields, key: InboxKey?) throws(Problem) -> InboxResponse {
    guard let format else {
      return InboxResponse(status: status, headers: Headers(), body: ByteBuffer())
    }
    var buffer = ByteBuffer()
    for part in body {
      let value: String
      switch (part, key?.material) {
      case (.text(let text), _):
        buffer.writeString(text)
        continue
      case (.field(let source), _): value = fields[source] ?? ""
      case (.hmac(let pointer), .hmac(let secret, _)?):
        let text = Array((fields.scalar(at: pointer) ?? "").utf8)
        value = Hexadecimal.encode(HMACKey.code(of: text, key: secret, digest: "sha256"))
      default: preconditionFailure("the parser rejects this placeholder in a response")
      }
      guard value.utf8.count <= Self.echoBytesMax else {
        throw Problem(
          .badValue,
          "The value to echo has \(value.utf8.count) bytes. Send at most \(Self.echoBytesMax).")
      }
      if format == .json {
        JSONText.writeEscapedString(value, into: &buffer)
      } else {
        buffer.writeString(value)
      }
    }
    let type =
      switch format {
      case .text: "text/plain; charset=utf-8"
      case .json: "application/json"
      case .xml: "text/xml"
      }
    let headers = [(name: "content-type", value: type)] + Request.noStore + BrowserRules.sandbox
    return InboxResponse(status: status, headers: Headers(headers), body: buffer)
  }
}

struct InboxResponse: Sendable {
  let status: Int
  let headers: Headers
  let body: ByteBuffer

  func send(to request: Request) { request.respond(status, headers, status == 204 ? nil : body) }
}
