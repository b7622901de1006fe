// The secret that signs webhook requests.

/// A secret of 24 to 64 bytes that a webhook's sender and receiver share. Its text is `whsec_` followed by base64.
/// - SeeAlso: Standard Webhooks 1.0, "Signature scheme"
public struct SigningSecret: Sendable, Hashable {
  public let bytes: [UInt8]
  private static let prefix = "whsec_"
  private static let bytesAllowed = 24...64

  /// Returns nil unless `text` is `whsec_` followed by the strict base64 encoding of 24 to 64 bytes.
  public init?(_ text: String) {
    guard text.hasPrefix(Self.prefix),
      let bytes = Base64.decode(String(text.dropFirst(Self.prefix.count))),
      Self.bytesAllowed.contains(bytes.count)
    else { return nil }
    self.bytes = bytes
  }

  private init(bytes: [UInt8]) { self.bytes = bytes }

  /// Generates a random secret of 32 bytes.
  public static func generate() -> SigningSecret {
    SigningSecret(bytes: SecretBytes.generate(count: 32))
  }

  /// The secret in plain text. Never log it.
  public var text: String { Self.prefix + bytes.withUnsafeBytes { Base64.encode($0) } }
}

/// Hides the secret from string interpolation and reflection.
extension SigningSecret: CustomStringConvertible, CustomReflectable {
  public var description: String { "whsec_…" }
  public var customMirror: Mirror { Mirror(self, children: []) }
}
