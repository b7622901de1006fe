// Verifies that a request to an inbox comes from a sender who knows one of the inbox's secrets.
import GatewayCore
import NIOCore
import Wire

/// The settings and prepared keys of one revision of an inbox. Verification has two steps: `proof` only reads headers,
/// and `verify` hashes the body. Secrets and signatures are compared in constant time.
package final class SenderVerifier: Sendable {
  /// What a request offers as evidence.
  struct Proof: Sendable {
    /// The signed text that precedes the body.
    var preamble = ""
    /// The offered signatures, or the hash of an offered token.
    var candidates: [[UInt8]]
  }

  private struct Key: Sendable {
    let bytes: [UInt8]
    let sha256: HMACKey
    let expiresAt: Timestamp?
  }

  private static let secretBytesMax = 1024
  /// A URL's secret is the only protection of its inbox, so it must be too long to guess.
  private static let urlSecretBytesMin = 24

  package let settings: InboxSettings
  /// The request headers to copy into each record.
  let storedHeaders: [String]
  private let keys: [Key]

  package init(_ spec: InboxSpec) throws(Problem) {
    let settings = try InboxSettings(spec.settings)
    self.settings = settings
    keys = try spec.secrets.map { secret throws(Problem) in
      let bytes = try Self.key(of: secret.text, settings)
      return Key(bytes: bytes, sha256: HMACKey(bytes), expiresAt: secret.expiresAt)
    }
    let added = settings.isRaw ? Self.signatureHeaders(settings) + ["content-encoding"] : []
    storedHeaders = settings.headers + added.filter { !settings.headers.contains($0) }
  }

  /// The headers that are needed to check a signature again.
  private static func signatureHeaders(_ settings: InboxSettings) -> [String] {
    switch settings.scheme {
    case .standardWebhooks, .svix:
      ["webhook", "svix"].flatMap { ["\($0)-id", "\($0)-timestamp", "\($0)-signature"] }
    case .stripe: ["stripe-signature"]
    default:
      Set([settings.hmac?.header, settings.hmac?.timestampHeader].compactMap { $0 }).sorted()
    }
  }

  // MARK: Secrets

  /// Returns a random secret in the form that the scheme expects.
  package static func generateSecret(for settings: InboxSettings) throws(Problem) -> String {
    guard !settings.scheme.providerIssuesSecret else {
      throw Problem(inbox: .missing(field: "secret"))
    }
    if settings.scheme == .standardWebhooks { return SigningSecret.generate().text }
    // Sixty-four hexadecimal digits are also valid base64, and need no escaping in a URL.
    return SecretBytes.generate(count: 32).map { String(Int($0) | 256, radix: 16).dropFirst() }
      .joined()
  }

  /// Returns the HMAC key for a secret, or its hash if the scheme sends the secret itself.
  /// - Throws: `bad_value`, which never quotes the secret.
  package static func key(of secret: String, _ settings: InboxSettings) throws(Problem) -> [UInt8] {
    func invalid(_ rule: String) -> Problem {
      JSONFields.badValue("/secret", "the secret must \(rule).")
    }
    guard (1...secretBytesMax).contains(secret.utf8.count), secret.trimmed() == secret,
      secret.utf8.allSatisfy({ $0 >= 32 })
    else {
      throw invalid(
        "have 1 to \(secretBytesMax) bytes, without control characters or surrounding spaces")
    }
    switch settings.scheme {
    case .stripe where ["sk_", "rk_", "pk_"].contains(where: { secret.hasPrefix($0) }):
      throw invalid("be the endpoint's signing secret, which starts with whsec_, not an API key")
    case .slack where ["xoxb-", "xoxp-", "xapp-"].contains(where: { secret.hasPrefix($0) }):
      throw invalid("be the app's signing secret, not a token")
    case .standardWebhooks, .svix:
      let encoded = secret.hasPrefix("whsec_") ? String(secret.dropFirst(6)) : secret
      guard let key = Base64.decodeAnyVariant(encoded), !key.isEmpty else {
        throw invalid("be whsec_ followed by base64")
      }
      return key
    case .url:
      guard secret.utf8.count >= urlSecretBytesMin, Base64.isURLSafe(secret) else {
        throw invalid("consist of at least \(urlSecretBytesMin) letters, digits, - or _")
      }
      return TokenSecret.hash(of: secret)
    case .gitlab: return TokenSecret.hash(of: secret)
    case .github, .stripe, .slack, .shopify, .hmac:
      let encoding = settings.hmac?.secretEncoding ?? .text
      let key: [UInt8]? =
        switch encoding {
        case .text: Array(secret.utf8)
        case .hex: hexBytes(secret[...])
        case .base64: Base64.decodeAnyVariant(secret)
        }
      guard let key, !key.isEmpty else {
        throw invalid("be valid \(encoding.rawValue), as hmac.secret_encoding specifies")
      }
      return key
    }
  }

  // MARK: Reading the headers

  /// Some senders append their parameters with `?` even if the URL already has a query.
  static func separatesParameters(_ character: Character) -> Bool {
    character == "&" || character == "?"
  }

  /// Extracts the evidence and checks its timestamp. The cost does not depend on the body.
  func proof(in head: RequestHead, now: Timestamp) throws(InboxRejection) -> Proof {
    let headers = head.sharedHeaders
    if let hmac = settings.hmac { return try proof(hmac, headers, now) }
    switch settings.scheme {
    case .url:
      let prefix = "secret="
      let parameters = head.query?.split(whereSeparator: Self.separatesParameters)
      guard let part = parameters?.first(where: { $0.hasPrefix(prefix) })
      else { throw InboxRejection(.missingSignature, "The URL lacks the parameter secret.") }
      return Proof(candidates: [TokenSecret.hash(of: String(part.dropFirst(prefix.count)))])
    case .gitlab:
      return Proof(candidates: [TokenSecret.hash(of: try required("x-gitlab-token", headers))])
    case .stripe:
      let items = try required("stripe-signature", headers).utf8.split(separator: UInt8(ascii: ","))
        .map { $0.drop { $0 == UInt8(ascii: " ") } }
      let time = items.first { $0.starts(with: "t=".utf8) }
        .map { String(Substring($0.dropFirst(2))) }
      try check(timestamp: time ?? "", in: "stripe-signature", now)
      return Proof(
        preamble: (time ?? "") + ".",
        candidates: items.filter { $0.starts(with: "v1=".utf8) }
          .compactMap { Self.hexBytes(Substring($0.dropFirst(3))) })
    default:
      let isSvix =
        headers["webhook-signature"] == nil
        && (settings.scheme == .svix || headers["svix-signature"] != nil)
      let timeHeader = isSvix ? "svix-timestamp" : "webhook-timestamp"
      let signatures = try required(isSvix ? "svix-signature" : "webhook-signature", headers)
      let id = try required(isSvix ? "svix-id" : "webhook-id", headers)
      // Deduplication prefers webhook-id, so a replay must not be able to add an unsigned one.
      guard headers["webhook-id"] ?? id == id else {
        throw InboxRejection(.invalidSignature, "The headers webhook-id and svix-id differ.")
      }
      let time = try required(timeHeader, headers)
      try check(timestamp: time, in: timeHeader, now)
      return Proof(
        preamble: id + "." + time + ".",
        candidates: signatures.utf8.split(separator: UInt8(ascii: " "))
          .filter { $0.starts(with: "v1,".utf8) }
          .compactMap { Base64.decode(String(Substring($0.dropFirst(3)))) })
    }
  }

  private func proof(
    _ hmac: HMACSettings, _ headers: Headers, _ now: Timestamp
  ) throws(InboxRejection) -> Proof {
    let text = try required(hmac.header, headers).utf8
    let encoded = text.dropFirst(hmac.prefix.utf8.count)
    guard text.starts(with: hmac.prefix.utf8),
      let signature = hmac.encoding == .hex
        ? Self.hexBytes(Substring(encoded)) : Base64.decodeAnyVariant(String(Substring(encoded)))
    else {
      let start = hmac.prefix.isEmpty ? "" : "\(hmac.prefix) followed by "
      throw InboxRejection(
        .invalidSignature,
        "The header \(hmac.header) must be \(start)a signature in \(hmac.encoding.rawValue).")
    }
    guard let name = hmac.timestampHeader else { return Proof(candidates: [signature]) }
    let time = try required(name, headers)
    try check(timestamp: time, in: name, now)
    return Proof(
      preamble: hmac.aroundTimestamp.before + time + hmac.aroundTimestamp.after,
      candidates: [signature])
  }

  private func required(_ name: String, _ headers: Headers) throws(InboxRejection) -> String {
    guard let value = headers[name], !value.isEmpty else {
      throw InboxRejection(
        .missingSignature,
        "The scheme \(settings.scheme.rawValue) requires the header \(name). Check that the sender "
          + "has a secret.")
    }
    return value
  }

  /// Accepts Unix time in seconds or milliseconds, and RFC 3339.
  private func check(
    timestamp text: String, in header: String, _ now: Timestamp
  ) throws(InboxRejection) {
    let number = text.utf8.count <= 13 ? UInt64(decimal: text).map { Int64($0) } : nil
    let milliseconds = number.map { $0 < 100_000_000_000 ? $0 * 1000 : $0 }
    guard let time = milliseconds ?? RFC3339.parse(text)?.milliseconds else {
      throw InboxRejection(.invalidTimestamp, "The header \(header) has no valid timestamp.")
    }
    let age = now.milliseconds - time
    guard abs(age) <= settings.tolerance.milliseconds else {
      throw InboxRejection(
        .invalidTimestamp,
        "The timestamp in \(header) is \(abs(age) / 1000) seconds in the "
          + "\(age > 0 ? "past" : "future"), and the tolerance is "
          + "\(DurationText.format(settings.tolerance)). Check the clocks of both machines.")
    }
  }

  // MARK: Checking the body

  /// Whether `verify` reads the body.
  var hashesBody: Bool { settings.scheme != .url && settings.scheme != .gitlab }

  /// Hashes the body once for each valid secret, however many signatures the request offers.
  func verify(_ proof: Proof, _ body: ByteBuffer, now: Timestamp) throws(InboxRejection) {
    for key in keys where key.expiresAt.map({ now < $0 }) != false {
      let expected = hashesBody ? signature(of: proof.preamble, body, key) : key.bytes
      if proof.candidates.contains(where: { HMACKey.areEqual($0, expected) }) { return }
    }
    throw InboxRejection(
      .invalidSignature,
      hashesBody
        ? "The signature does not match. Check that the sender uses this inbox's secret, and that "
          + "no proxy changes the body."
        : "The secret is wrong or has expired.")
  }

  private func signature(of preamble: String, _ body: ByteBuffer, _ key: Key) -> [UInt8] {
    guard let algorithm = settings.hmac?.algorithm, algorithm != .sha256 else {
      var preamble = preamble
      return preamble.withUTF8 { head in
        body.withUnsafeReadableBytes { key.sha256.code(UnsafeRawBufferPointer(head), $0) }
      }
    }
    return HMACKey.code(
      of: Array(preamble.utf8) + body.readableBytesView, key: key.bytes, digest: algorithm.rawValue)
  }

  private static func hexBytes(_ text: Substring) -> [UInt8]? {
    var text = text
    return text.withUTF8 { digits in
      guard digits.count.isMultiple(of: 2), digits.allSatisfy({ hexValue($0) < 16 }) else {
        return nil
      }
      return [UInt8](unsafeUninitializedCapacity: digits.count / 2) { bytes, count in
        count = digits.count / 2
        for index in 0..<count {
          bytes[index] = hexValue(digits[2 * index]) << 4 | hexValue(digits[2 * index + 1])
        }
      }
    }
  }

  /// Returns 16 for a character that is not a hexadecimal digit.
  private static func hexValue(_ character: UInt8) -> UInt8 {
    let (digit, letter) = (character &- UInt8(ascii: "0"), (character | 32) &- UInt8(ascii: "a"))
    return digit < 10 ? digit : letter < 6 ? letter + 10 : 16
  }
}

extension Base64 {
  fileprivate static func isURLSafe(_ text: String) -> Bool {
    text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || $0 == "-" || $0 == "_") }
  }
}

extension Inbox {
  /// - Throws: If the stored settings are from a later release.
  package func verifier() throws(Problem) -> SenderVerifier {
    try compiled.get { () throws(Problem) in try SenderVerifier(spec) }
  }
}
