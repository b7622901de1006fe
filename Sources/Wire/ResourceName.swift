// The rules for the names of streams, subscriptions, connectors and connector types.

public enum ResourceName {
  /// The naming rule, for error messages.
  public static let rule =
    "A name must start with a letter or digit and have at most 255 characters. It can contain "
    + "ASCII letters, digits, \".\", \"_\", \"~\" and \"-\"."

  /// The stream in which the server records administrative requests. A client cannot create a name that starts with
  /// `_`.
  public static let auditStream = "_audit"

  /// Whether `name` is a valid name or the name of the audit stream.
  public static func isStream(_ name: String) -> Bool { isValid(name) || name == auditStream }

  /// Whether `name` matches `[A-Za-z0-9][A-Za-z0-9._~-]{0,254}`.
  public static func isValid(_ name: String) -> Bool {
    var name = name
    return name.withUTF8 { isValid($0) }
  }

  public static func isValid(_ bytes: UnsafeBufferPointer<UInt8>) -> Bool {
    guard (1...255).contains(bytes.count), bytes[0].isAlphanumeric else { return false }
    return bytes.allSatisfy { byte in
      byte.isAlphanumeric || byte == UInt8(ascii: ".") || byte == UInt8(ascii: "_")
        || byte == UInt8(ascii: "~") || byte == UInt8(ascii: "-")
    }
  }
}
