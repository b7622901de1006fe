// Removes credentials from a request's query before it becomes a record header.
import GatewayCore

enum StoredQueryString {
  /// A parameter counts as a credential if the letters of its name end with one of these.
  private static let credentialSuffixes = [
    "secret", "token", "password", "apikey", "authorization", "secretkey", "accesskey",
    "privatekey", "signature",
  ]
  private static let credentialNames: Set = ["auth", "sig"]

  /// Returns the query as it was sent, without the parameters that verify the sender, and with the values of other
  /// credentials replaced. Returns nil if no parameter remains.
  static func text(of fields: RequestFields, _ verifier: SenderVerifier, key: InboxKey) -> String? {
    guard let query = fields.head.query else { return nil }
    var text = ""
    var followsCredential = false
    for parameter in fields.parameters {
      let name = (parameter.name ?? String(parameter.rawName)).lowercased()
      if verifier.settings.secretParameters.contains(name) {
        followsCredential = true
        continue
      }
      // A question mark can be part of a value.
      let continuesValue = query.utf8[..<parameter.text.startIndex].last == UInt8(ascii: "?")
      if !text.isEmpty { text += continuesValue && !followsCredential ? "?" : "&" }
      let letters = name.filter(\.isLetter)
      followsCredential =
        credentialSuffixes.contains { letters.hasSuffix($0) } || credentialNames.contains(letters)
        || key.isQuoted(in: parameter.value ?? String(parameter.rawValue))
        || verifier.isSecret(parameter.value ?? "") || verifier.isSecret(String(parameter.rawValue))
      if verifier.isSecret(String(parameter.text)) || key.isQuoted(in: String(parameter.rawName)) {
        text += "REDACTED"
      } else {
        text += followsCredential ? "\(parameter.rawName)=REDACTED" : parameter.text
      }
    }
    return text.isEmpty ? nil : text
  }
}
