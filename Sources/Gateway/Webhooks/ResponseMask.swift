// Hides credentials in a response, because redirects and error pages often repeat parts of the request.
import Engine
import HTTPTransport
import NIOCore

struct ResponseMask: Sendable {
  /// Shorter parts of a URL or header, such as `api` and `Bearer`, are too common to mask and too short to be a secret.
  private static let partBytesMin = 10
  private static let secretBytesMin = 4
  private static let entities: [Unicode.Scalar: String] = [
    "&": "amp", "<": "lt", ">": "gt", "\"": "quot", "'": "apos",
  ]
  /// The ways in which JSON, URLs and HTML escape each byte.
  private static let escapes: [[[UInt8]]] = (UInt8.min...UInt8.max).map { byte in
    let character = Unicode.Scalar(byte)
    var forms = [false, true].map { String(byte, radix: 16, uppercase: $0) }
      .flatMap { ["%\($0)", "\\u00\($0)", "&#x\($0);"] }
    forms += ["\\\(character)", "&#\(byte);", "&#0\(byte);"]
    if let name = entities[character] { forms.append("&\(name);") }
    return forms.map { Array($0.utf8) }
  }

  var url: String?
  var secrets: [String]
  var authorization: String?

  func apply(to answer: OutboundAnswer) -> OutboundAnswer {
    var answer = answer
    if url != nil { answer.location = nil }
    guard answer.body.readableBytes > 0, url != nil || authorization != nil || !secrets.isEmpty
    else { return answer }
    var body = Array(answer.body.readableBytesView)
    for secret in hiddenTexts.map({ Array($0.utf8) }) {
      body = Self.masking(secret, in: body, isCut: answer.isCut)
    }
    answer.body = ByteBuffer(bytes: body)
    return answer
  }

  /// The credentials, followed by their words and then by smaller parts.
  private var hiddenTexts: [String] {
    var texts = ([authorization].compactMap { $0 } + secrets).filter {
      $0.utf8.count >= Self.secretBytesMin
    }
    if let path = url?.split(separator: "/", maxSplits: 2).dropFirst(2).first {
      texts.append("/" + path)
    }
    for separators in [" ;,", " ;,=\"", " ;,=\"/?&+"] {
      for part in texts.flatMap({ $0.utf8.split(whereSeparator: separators.utf8.contains) })
      where part.count >= Self.partBytesMin {
        let text = String(decoding: part, as: UTF8.self)
        if !texts.contains(text) { texts.append(text) }
      }
    }
    return texts
  }

  private static func masking(_ secret: [UInt8], in body: [UInt8], isCut: Bool) -> [UInt8] {
    var (masked, rest): ([UInt8], ArraySlice<UInt8>) = ([], body[...])
    while let byte = rest.first {
      if rest.starts(with: secret) {
        masked += WebhookSpec.redacted.utf8
        rest = rest.dropFirst(secret.count)
      } else if let after = dropping(escaped: secret, from: rest, isCut: isCut) {
        if !after.isEmpty || !isCut { masked += WebhookSpec.redacted.utf8 }
        rest = after
      } else {
        masked.append(byte)
        rest = rest.dropFirst()
      }
    }
    return masked
  }

  /// Returns nil unless `text` starts with `secret`, or was cut within it.
  private static func dropping(escaped secret: [UInt8], from text: ArraySlice<UInt8>, isCut: Bool)
    -> ArraySlice<UInt8>?
  {
    var rest = text
    for byte in secret {
      guard let next = rest.first else { return isCut ? rest : nil }
      let forms = "%&\\".utf8.contains(next) ? escapes[Int(byte)] : []
      let escape = forms.first { rest.starts(with: $0) || isCut && $0.starts(with: rest) }
      guard escape != nil || next == byte else { return nil }
      rest = rest.dropFirst(escape?.count ?? 1)
    }
    return rest
  }
}
