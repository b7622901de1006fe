// Verifies that a request to an inbox comes from a sender who holds one of the inbox's secrets or private keys.
import GatewayCore
import NIOCore
import Wire

/// The settings and prepared keys of one revision of an inbox.
package final class SenderVerifier: Sendable {
  package let settings: InboxSettings
  let keyKind: SignatureFormat.KeyKind
  private let checks: [SignatureCheck]
  private let keys: [InboxKey]
  /// Whether some of the evidence is in the body.
  let parsesBody: Bool

  package init(_ settings: InboxSettings, keys: [InboxKey]) {
    (self.settings, self.keys) = (settings, keys)
    keyKind = settings.signatures[0].algorithm.keyKind
    checks = settings.signatures.map { SignatureCheck($0, settings) }
    parsesBody = settings.signatures.contains { $0.inputs.contains(where: \.isInBody) }
  }

  /// Extracts the evidence and checks its timestamp, or returns nil if that requires the body.
  func proof(in head: RequestHead, now: Timestamp) throws(InboxRejection) -> SignatureCheck.Proof? {
    parsesBody ? nil : try proof(in: RequestFields(head), now: now)
  }

  private func proof(
    in fields: RequestFields, now: Timestamp
  ) throws(InboxRejection) -> SignatureCheck.Proof {
    let check = checks.first { $0.format.conditions.allSatisfy { $0.holds(fields) } }
    return try (check ?? checks[checks.count - 1]).proof(in: fields, now: now)
  }

  /// Returns the key that the sender used.
  /// - Parameter known: The result of `proof(in:now:)`, or nil to extract the evidence now.
  func verify(
    _ known: SignatureCheck.Proof?, _ message: InboxMessage, _ nonces: NonceCache, now: Timestamp
  ) throws(InboxRejection) -> InboxKey {
    func key(of json: ByteBuffer?) throws(InboxRejection) -> InboxKey {
      let fields = RequestFields(message.head, json: json)
      let proof = if let known { known } else { try proof(in: fields, now: now) }
      let key = try proof.check.verify(proof, fields, message.body, keys: keys, now: now)
      if let source = proof.check.format.nonce {
        try nonces.bind(proof.timestamp + (fields[source] ?? ""), to: message.body)
      }
      return key
    }
    guard parsesBody else { return try key(of: nil) }
    let documents: [ByteBuffer]
    do throws(Problem) { documents = try evidence(in: message) } catch {
      throw InboxRejection(error)
    }
    for json in documents.dropFirst() { _ = try key(of: json) }
    return try key(of: documents.first)
  }

  /// Returns the JSON documents that must each prove the sender. A token in the body vouches only for its own event,
  /// unless the scheme puts it in the envelope.
  private func evidence(in message: InboxMessage) throws(Problem) -> [ByteBuffer] {
    guard keyKind == .token, let split = settings.split else {
      return try message.json().map { [$0] } ?? []
    }
    if settings.hasTokenInEnvelope { return try message.documents() }
    var events: [ByteBuffer] = []
    for json in try message.documents() {
      events += try InboxBody.elements(at: split, in: json, message.limits) ?? [json]
    }
    return events
  }

  func checkVerifyToken(at source: FieldSource, _ fields: RequestFields) throws(InboxRejection) {
    guard let offered = fields[source], let expected = settings.verifyTokenHash,
      HMACKey.areEqual(TokenSecret.hash(of: offered), expected)
    else {
      throw InboxRejection(.invalidSignature, "The \(source) must be the inbox's verify_token.")
    }
  }

  /// Whether `text` is one of the inbox's secrets or its verification token.
  func isSecret(_ text: String) -> Bool {
    let hash = TokenSecret.hash(of: text)
    return keys.contains { HMACKey.areEqual($0.hash, hash) }
      || HMACKey.areEqual(settings.verifyTokenHash ?? [], hash)
  }
}

extension Inbox {
  /// Calls `compile` only on the first use of this revision.
  package func verifier(compiledBy compile: InboxReceiver.Compiler) throws(Problem)
    -> SenderVerifier
  {
    try compiled.get { () throws(Problem) in try compile(spec) }
  }
}
