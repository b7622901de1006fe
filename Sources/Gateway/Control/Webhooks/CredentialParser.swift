// Parses and validates `auth`, `tls` and `secret_url` of a webhook. Error messages never quote a secret.
import Wire

enum CredentialParser {
  static let known = ["auth", "tls", "secret_url"]

  private static let textBytesMax = 4096
  private static let pemBytesMax = 32 << 10

  static func fields(
    of delivery: JSONFields, _ policy: EgressPolicy
  ) throws(Problem) -> CredentialFields {
    var fields = CredentialFields()
    fields.auth = try changes(
      "auth", in: delivery, known: ["type"] + WebhookAuth.basicNames + WebhookAuth.oauthNames,
      bytesMax: textBytesMax)
    if case .set(let changes?) = fields.auth { try checkAuth(changes, policy) }
    fields.tls = try changes(
      "tls", in: delivery, known: ["certificate", "key", "ca"], bytesMax: pemBytesMax)
    if case .set(let changes?) = fields.tls { try checkTLS(changes) }
    if let value = delivery["secret_url"] {
      guard let isSecret = value.asBool else {
        throw JSONFields.wrongType("/delivery/secret_url", "a boolean", isNull: value == .null)
      }
      fields.isURLSecret = .set(isSecret)
    }
    return fields
  }

  private static func changes(
    _ name: String, in delivery: JSONFields, known: [String], bytesMax: Int
  ) throws(Problem) -> Field<CredentialFields.Changes?> {
    if delivery[name] == .null { return .set(nil) }
    guard let object = try delivery.object(name, known: known) else { return .absent }
    var changes = CredentialFields.Changes()
    try object.forEach { name, value, pointer throws(Problem) in
      switch value {
      case .null: changes[name] = .removed
      case .string(WebhookSpec.redacted)
      where WebhookCredentials.secretNames.contains(name):
        changes[name] = .kept
      case .string(let text):
        // Some services expect an API key as one half of Basic credentials, and nothing as the other.
        let bytesMin = WebhookAuth.basicNames.contains(name) ? 0 : 1
        guard (bytesMin...bytesMax).contains(text.utf8.count) else {
          throw JSONFields.badValue(
            pointer,
            "the value has \(text.utf8.count) bytes, but must have \(bytesMin) to \(bytesMax).")
        }
        changes[name] = .value(text)
      default: throw JSONFields.wrongType(pointer, "a string")
      }
    }
    return .set(changes)
  }

  private static func checkAuth(
    _ changes: CredentialFields.Changes, _ policy: EgressPolicy
  ) throws(Problem) {
    for case (let name, .value(let text)) in changes.sorted(by: { $0.key < $1.key }) {
      let pointer = "/delivery/auth/\(name)"
      guard text.utf8.allSatisfy({ $0 >= 0x20 && $0 != 0x7f }) else {
        throw JSONFields.badValue(
          pointer, "the value must not contain control characters, such as a line break.")
      }
      if name == "username", text.utf8.contains(UInt8(ascii: ":")) {
        throw JSONFields.badValue(pointer, "a Basic user name must not contain a colon.")
      }
      guard name == "token_url" else { continue }
      do throws(OutboundURLError) {
        try policy.check(url: text)
      } catch {
        throw JSONFields.badValue(pointer, "\(error.reason).")
      }
    }
  }

  private static func checkTLS(_ changes: CredentialFields.Changes) throws(Problem) {
    func check(_ name: String, _ body: (String) throws(PEM.Fault) -> Void) throws(Problem) {
      guard case .value(let text) = changes[name] else { return }
      do { try body(text) } catch {
        throw JSONFields.badValue("/delivery/tls/\(name)", error.reason)
      }
    }
    try check("ca") { text throws(PEM.Fault) in _ = try PEM.Certificates(text) }
    try check("certificate") { text throws(PEM.Fault) in
      let chain = try PEM.Certificates(text)
      // A document that is sent back unchanged stays valid after its certificate expires.
      if changes["key"] != .kept { try chain.checkNotExpired() }
    }
    try check("key") { text throws(PEM.Fault) in
      guard case .value(let certificate) = changes["certificate"] else {
        throw PEM.Fault("provide delivery.tls.certificate in the same request as its key.")
      }
      try PEM.Certificates(certificate).check(key: text)
    }
  }
}
