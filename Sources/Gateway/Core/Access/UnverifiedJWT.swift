// Parses a JWT and checks its signature.
import Wire

/// A parsed but unverified JWT in compact serialization (RFC 7515 §3.1).
struct UnverifiedJWT {
  private static let types: Set = ["jwt", "at+jwt", "application/at+jwt", "application/jwt"]

  let algorithm: SignatureAlgorithm
  let keyID: String?
  /// Whether the `typ` header declares an access token (RFC 9068 §2.1).
  let hasAccessTokenType: Bool
  /// Untrusted until the signature is verified. Nil if the claims are not a JSON object.
  let claims: JSONValue?
  private let text: String
  /// The length of the prefix of `text` that the signature covers.
  private let signedBytes: Int
  private let signature: [UInt8]

  /// Whether `text` has the form of a JWT.
  static func isOne(_ text: String) -> Bool {
    !text.hasPrefix(TokenSecret.prefix) && text.utf8.count { $0 == UInt8(ascii: ".") } == 2
  }

  init(_ text: String) throws(SignedTokenError) {
    let parts = text.split(separator: ".", omittingEmptySubsequences: false)
    guard parts.count == 3, let header = Self.object(parts[0]),
      let signature = Base64.decode(String(parts[2]), .url)
    else { throw .malformed("The JWT is malformed or incomplete.") }
    // The algorithm "none" and all critical extensions (RFC 7515 §4.1.11) are unsupported.
    guard let algorithm = header["alg"]?.asString.flatMap(SignatureAlgorithm.init(name:)),
      header["crit"] == nil
    else { throw .unknownKey }
    if let type = header["typ"] {
      guard let type = type.asString, Self.types.contains(type.lowercased()) else {
        throw .malformed(
          "The JWT is not an access token: its typ header must be at+jwt or JWT.")
      }
    }
    self.algorithm = algorithm
    keyID = header["kid"]?.asString
    hasAccessTokenType = header["typ"]?.asString?.lowercased().hasSuffix("at+jwt") == true
    claims = Self.object(parts[1])
    self.text = text
    signedBytes = parts[0].utf8.count + 1 + parts[1].utf8.count
    self.signature = signature
  }

  private static func object(_ part: some StringProtocol) -> JSONValue? {
    guard let bytes = Base64.decode(String(part), .url) else { return nil }
    let value = bytes.withUnsafeBytes { bytes in try? JSONValue.parse(bytes) }
    return value?.asObject == nil ? nil : value
  }

  /// Returns false if the token's algorithm is not one that `key` allows.
  func isSigned(by key: SignatureKey) -> Bool {
    guard keyID == nil || key.id == nil || key.id == keyID else { return false }
    var text = text
    return text.withUTF8 {
      key.signed(
        UnsafeRawBufferPointer(rebasing: UnsafeRawBufferPointer($0)[..<signedBytes]), signature,
        using: algorithm)
    }
  }
}
