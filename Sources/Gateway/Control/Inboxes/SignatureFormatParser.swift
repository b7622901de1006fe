// Parses and validates the field `signature` of an inbox, and its short form `hmac`.
import Wire

extension SignatureFormat {
  private static let signingFields = [
    "encoding", "secret_encoding", "timestamp", "signed_content", "url_form", "body_hash", "nonce",
  ]
  static let fields =
    ["when", "algorithm", "from", "prefix", "separators", "equal_headers"] + signingFields
  static let hmacFields = [
    "header", "algorithm", "encoding", "prefix", "secret_encoding", "timestamp_header",
    "signed_content",
  ]

  private enum ShortAlgorithm: String, CaseIterable { case sha1, sha256, sha512 }
  private enum ShortSecretEncoding: String, CaseIterable { case text, hex, base64 }

  init(_ fields: JSONFields) throws(Problem) {
    self.init(sources: try fields.fieldSources("from", isStored: false))
    guard !sources.isEmpty else { throw Problem(inbox: .missing(field: "signature.from")) }
    conditions = try fields.fieldConditions()
    algorithm = try fields.choice("algorithm", of: Algorithm.self) ?? .hmacSHA256
    prefix = try fields.shortText("prefix") ?? ""
    equalHeaders = try fields.headerNames("equal_headers")
    let inapplicable =
      algorithm == .token
      ? Self.signingFields + ["separators"] : algorithm.keyKind == .hmac ? [] : ["secret_encoding"]
    for name in inapplicable where fields[name] != nil {
      throw fields.invalid(
        name, "this field does not apply to the algorithm \(algorithm.rawValue).")
    }
    if algorithm == .token { return }
    encoding = try fields.choice("encoding", of: Encoding.self) ?? .hex
    secretEncoding = try fields.choice("secret_encoding", of: SecretEncoding.self) ?? .text
    urlForm = try fields.choice("url_form", of: URLForm.self) ?? .exact
    let time = try fields.object("timestamp", known: JSONFields.sourceFields + ["prefix"])
    timestamp = try time?.fieldSource(isStored: false)
    timestampPrefix = try time?.shortText("prefix")
    bodyHash = try fields.object("body_hash", known: JSONFields.sourceFields)?.fieldSource()
    nonce = try fields.object("nonce", known: JSONFields.sourceFields)?.fieldSource()
    separators = try fields.shortText("separators").map { Array(Set($0.utf8)) } ?? defaultSeparators
    guard separators.allSatisfy({ $0 < 128 && !$0.isAlphanumeric && !isInPrefix($0) }) else {
      throw fields.invalid("separators", "use only ASCII punctuation that no prefix contains.")
    }
    try parseContent(fields)
    try checkCoverage(fields)
  }

  init(hmac fields: JSONFields) throws(Problem) {
    guard let header = try fields.text("header") else {
      throw Problem(inbox: .missing(field: "hmac.header"))
    }
    let name = try JSONFields.headerName(header, at: "/hmac/header", isStored: false)
    self.init(sources: [.header(name)])
    algorithm =
      try fields.choice("algorithm", of: ShortAlgorithm.self)
      .flatMap { Algorithm(rawValue: "hmac_" + $0.rawValue) } ?? .hmacSHA256
    encoding = try fields.choice("encoding", of: Encoding.self) ?? .hex
    secretEncoding =
      try fields.choice("secret_encoding", of: ShortSecretEncoding.self)
      .flatMap { SecretEncoding(rawValue: $0.rawValue) } ?? .text
    prefix = try fields.shortText("prefix") ?? ""
    separators = defaultSeparators
    if let name = try fields.text("timestamp_header") {
      timestamp = .header(
        try JSONFields.headerName(name, at: "/hmac/timestamp_header", isStored: true))
    }
    try parseContent(fields)
    guard
      fields["signed_content"] == nil
        || timestamp != nil && placeholders == [.timestamp, .body] && content.last == .body
    else {
      throw fields.invalid(
        "signed_content",
        "the value must contain {timestamp} once and end with {body}, as in "
          + "\"v0:{timestamp}:{body}\", and it requires timestamp_header. For other content, use "
          + "the scheme custom.")
    }
  }

  /// Whether a secret has the same meaning in both formats. Otherwise a public key could become a shared secret.
  func usesSameKeys(as other: SignatureFormat) -> Bool {
    algorithm == other.algorithm || algorithm.keyKind == .hmac && other.algorithm.keyKind == .hmac
  }

  private func isInPrefix(_ byte: UInt8) -> Bool {
    (prefix + (timestampPrefix ?? "")).utf8.contains(byte)
  }
  private var defaultSeparators: [UInt8] { ",; ".utf8.filter { !isInPrefix($0) } }
  private var placeholders: [TemplatePart] {
    content.filter { if case .text = $0 { false } else { true } }
  }

  private mutating func parseContent(_ fields: JSONFields) throws(Problem) {
    let text =
      try fields.shortText("signed_content")
      ?? (timestamp?.isInBody == false ? "{timestamp}.{body}" : "{body}")
    content = try fields.template(
      text, in: "signed_content", extras: ["body", "timestamp", "url", "form"])
  }

  /// Rejects a format that relies on a value which a forger could replace.
  private func checkCoverage(_ fields: JSONFields) throws(Problem) {
    let coversBody = content.contains(.body) || content.contains(.form)
    func isSigned(_ source: FieldSource) -> Bool {
      if case .parameter = source, content.contains(.url) { return true }
      return signedFields.contains(source) || source.isInBody && coversBody
    }
    let time = content.contains(.timestamp) ? nil : timestamp
    for (name, source) in [("timestamp", time), ("body_hash", bodyHash), ("nonce", nonce)]
    where source.map(isSigned) == false {
      throw fields.invalid(name, "the value is not signed. Add it to signed_content.")
    }
    guard timestamp != nil || !content.contains(.timestamp) else {
      throw Problem(inbox: .missing(field: "signature.timestamp"))
    }
    guard coversBody || bodyHash != nil || nonce != nil || signedFields.contains(where: \.isInBody)
    else {
      throw fields.invalid(
        "signed_content",
        "one signature would be valid for any event. Add {body}, {form} or {pointer:/PATH}, or set "
          + "body_hash or nonce.")
    }
    guard placeholders.allSatisfy({ part in content.count { $0 == part } == 1 }) else {
      throw fields.invalid("signed_content", "each placeholder can appear only once.")
    }
    guard !sources.contains(where: isSigned) else {
      throw fields.invalid("from", "a signature cannot be part of its own signed_content.")
    }
  }
}
