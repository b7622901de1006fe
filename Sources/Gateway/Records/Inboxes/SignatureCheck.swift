// Checks a request against one signature format.
import GatewayCore
import NIOCore
import Wire

/// A check has two steps: `proof` only looks up values, and `verify` hashes the signed content.
final class SignatureCheck: Sendable {
  /// What a request offers as evidence.
  struct Proof: Sendable {
    let check: SignatureCheck
    let timestamp: String
    /// The offered signatures, or the hashes of the offered tokens.
    let candidates: [[UInt8]]
  }

  /// Each signature costs a public-key operation and a scan of the body.
  private static let publicKeySignaturesMax = 4

  let format: SignatureFormat
  private let settings: InboxSettings
  private let signedFields: [FieldSource]
  private let signsURL: Bool
  /// A body at the end of the signed content is hashed without a copy.
  private let endsWithBody: Bool

  init(_ format: SignatureFormat, _ settings: InboxSettings) {
    (self.format, self.settings, signedFields) = (format, settings, format.signedFields)
    (signsURL, endsWithBody) = (format.content.contains(.url), format.content.last == .body)
  }

  // MARK: Reading the evidence

  /// Extracts the evidence and checks its timestamp.
  func proof(in fields: RequestFields, now: Timestamp) throws(InboxRejection) -> Proof {
    var (candidates, isOffered) = ([[UInt8]](), false)
    for source in format.sources {
      guard let value = fields[source], !value.isEmpty else { continue }
      isOffered = true
      guard case .header(let name) = source, !format.separators.isEmpty else {
        decode(value, into: &candidates)
        continue
      }
      // A list can be spread over several header lines.
      for line in fields.headers.fields
      where line.name.utf8.count == name.utf8.count && line.name == name {
        decode(line.value, into: &candidates)
      }
    }
    guard isOffered else { throw missing(format.sources[0]) }
    for source in signedFields where fields[source]?.isEmpty != false { throw missing(source) }
    try checkEqualHeaders(fields.headers)
    let timestamp = try timestamp(in: fields, now: now)
    guard !candidates.isEmpty else {
      let start = format.prefix.isEmpty ? "" : "\(format.prefix) followed by "
      let rest =
        format.isBasicUser
        ? "the secret and a colon in base64"
        : format.algorithm == .token ? "the secret" : "a signature in \(format.encoding.rawValue)"
      throw InboxRejection(.invalidSignature, "The \(format.sources[0]) must be \(start)\(rest).")
    }
    guard format.algorithm.keyKind != .publicKey || candidates.count <= Self.publicKeySignaturesMax
    else {
      throw InboxRejection(
        .invalidSignature,
        "The request has \(candidates.count) signatures. Send at most "
          + "\(Self.publicKeySignaturesMax)."
      )
    }
    return Proof(check: self, timestamp: timestamp, candidates: candidates)
  }

  private func decode(_ value: String, into candidates: inout [[UInt8]]) {
    forEachItem(of: value, after: format.prefix) { item in
      let bytes: [UInt8]? =
        if format.isBasicUser {
          Base64.decodeAnyVariant(String(decoding: item, as: UTF8.self))?
            .prefix { $0 != UInt8(ascii: ":") }.withUnsafeBytes(Digest.sha256)
        } else if format.algorithm == .token {
          Digest.sha256(item)
        } else if format.encoding == .hex {
          Hexadecimal.decode(item)
        } else {
          Base64.decode(item) ?? Base64.decodeAnyVariant(String(decoding: item, as: UTF8.self))
        }
      if let bytes { candidates.append(bytes) }
    }
  }

  /// Calls `body` with the rest of each item that starts with `prefix`.
  private func forEachItem(
    of value: String, after prefix: String, _ body: (UnsafeRawBufferPointer) -> Void
  ) {
    var value = value
    let separators = format.separators
    value.withUTF8 { bytes in
      var rest = UnsafeRawBufferPointer(bytes)[...]
      while !rest.isEmpty {
        let padded = separators.isEmpty ? rest : rest.prefix { !separators.contains($0) }
        rest = rest.dropFirst(padded.count + 1)
        var item = padded.drop { $0 == UInt8(ascii: " ") }
        while item.last == UInt8(ascii: " ") { item.removeLast() }
        guard !item.isEmpty, item.starts(with: prefix.utf8) else { continue }
        body(UnsafeRawBufferPointer(rebasing: item.dropFirst(prefix.utf8.count)))
      }
    }
  }

  private func missing(_ source: FieldSource) -> InboxRejection {
    InboxRejection(
      .missingSignature,
      "The scheme \(settings.scheme) requires the \(source). Check that the sender has a secret.")
  }

  private func checkEqualHeaders(_ headers: Headers) throws(InboxRejection) {
    var expected: String?
    for name in format.equalHeaders {
      guard let value = headers[name] else { continue }
      guard expected ?? value == value else {
        throw InboxRejection(
          .invalidSignature, "The headers \(format.equalHeaders.joined(separator: " and ")) differ."
        )
      }
      expected = value
    }
  }

  /// Accepts Unix time in seconds or milliseconds, and RFC 3339.
  private func timestamp(in fields: RequestFields, now: Timestamp) throws(InboxRejection) -> String
  {
    guard let source = format.timestamp else { return "" }
    guard var text = fields[source], !text.isEmpty else { throw missing(source) }
    if let prefix = format.timestampPrefix {
      var first: String?
      forEachItem(of: text, after: prefix) { first = first ?? String(decoding: $0, as: UTF8.self) }
      text = first ?? ""
    }
    let number = text.utf8.count <= 13 ? UInt64(decimal: text).map { Int64($0) } : nil
    let milliseconds = number.map { $0 < 100_000_000_000 ? $0 * 1000 : $0 }
    guard let time = milliseconds ?? RFC3339.parse(text)?.milliseconds else {
      throw InboxRejection(.invalidTimestamp, "The \(source) has no valid timestamp.")
    }
    let age = now.milliseconds - time
    guard abs(age) <= settings.tolerance.milliseconds else {
      throw InboxRejection(
        .invalidTimestamp,
        "The timestamp in the \(source) is \(abs(age) / 1000) seconds in the "
          + "\(age > 0 ? "past" : "future"), and the tolerance is "
          + "\(DurationText.format(settings.tolerance)). Check the clocks of both machines.")
    }
    return text
  }

  // MARK: Checking the content

  /// Returns the key that made one of the signatures.
  func verify(
    _ proof: Proof, _ fields: RequestFields, _ body: ByteBuffer, keys: [InboxKey], now: Timestamp
  ) throws(InboxRejection) -> InboxKey {
    func signer(url: String) throws(InboxRejection) -> InboxKey? {
      let head = try leadingContent(proof, fields, body, url: url)
      let tail = endsWithBody ? body : ByteBuffer()
      return keys.first {
        $0.isValid(at: now) && $0.accepts(proof.candidates, of: head, tail, using: format.algorithm)
      }
    }
    if let source = format.bodyHash,
      fields[source].flatMap({ Hexadecimal.decode($0[...]) })
        != body.withUnsafeReadableBytes(Digest.sha256)
    {
      throw InboxRejection(
        .invalidSignature,
        "The \(source) is not the hash of the body. Check that no proxy changes the body.")
    }
    var hint = ""
    if signsURL {
      let url = SignedURL(fields.head, publicURL: settings.publicURL)
      for text in url.spellings(format.urlForm) {
        if let key = try signer(url: text) { return key }
      }
      hint = " If the sender's URL is not \(url.base.prefix(256)), set the inbox's public_url."
    } else if let key = try signer(url: "") {
      return key
    }
    throw InboxRejection(
      .invalidSignature,
      format.algorithm == .token
        ? "The secret is wrong or has expired."
        : "The signature does not match. Check that the sender uses this inbox's secret, and that "
          + "no proxy changes the body.\(hint)")
  }

  /// Returns the signed content, except for a body at its end.
  private func leadingContent(
    _ proof: Proof, _ fields: RequestFields, _ body: ByteBuffer, url: String
  ) throws(InboxRejection) -> [UInt8] {
    var bytes: [UInt8] = []
    for part in format.content.dropLast(endsWithBody ? 1 : 0) {
      bytes.reserveCapacity(96)
      switch part {
      case .text(let text): bytes += text.utf8
      case .field(let source): bytes += (fields[source] ?? "").utf8
      case .timestamp: bytes += proof.timestamp.utf8
      case .url: bytes += url.utf8
      case .body: body.withUnsafeReadableBytes { bytes += $0 }
      case .form: bytes += try Self.sortedFields(of: body, fields.headers)
      case .hmac: preconditionFailure("the parser rejects this placeholder in signed content")
      }
    }
    return bytes
  }

  /// Concatenates the distinct pairs of name and value in byte order.
  private static func sortedFields(
    of body: ByteBuffer, _ headers: Headers
  ) throws(InboxRejection) -> [UInt8] {
    guard MediaType(headers["content-type"] ?? "").isURLEncodedForm,
      let fields = try? InboxBody.formFields(body)
    else {
      throw InboxRejection(
        .invalidSignature,
        "The signature covers form fields. Send a valid application/x-www-form-urlencoded body.")
    }
    let pairs = Set(fields.map { [Array($0.name.utf8), Array($0.value.utf8)] })
    return pairs.sorted { $0.lexicographicallyPrecedes($1) { $0.lexicographicallyPrecedes($1) } }
      .flatMap { $0[0] + $0[1] }
  }
}
