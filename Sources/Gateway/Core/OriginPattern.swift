// Parses and matches the entries of `cors-origins` that stand for all subdomains of a domain.

/// A pattern such as `https://*.example.com` or `http://*.localhost:3000`. It matches subdomains at any depth that have
/// the same scheme and port, but not the domain itself.
package struct OriginPattern: Sendable {
  /// The reason why a pattern is not supported, as a sentence.
  package struct Invalid: Error {
    package let reason: String
  }

  /// Labels under which many countries register unrelated domains, as in `co.uk` and `com.au`.
  private static let registryLabels: Set<Substring> = [
    "ac", "co", "com", "edu", "go", "gov", "ne", "net", "or", "org",
  ]

  /// The text before the `*`, such as `https://`.
  private let prefix: String
  /// The text after the `*`, which starts with a dot and includes the port.
  private let suffix: String

  package init(_ text: String) throws(Invalid) {
    let text = text.lowercased()
    guard let prefix = ["http://", "https://"].first(where: { text.hasPrefix($0 + "*.") }) else {
      throw Invalid(
        reason: "The * must be the whole first label of an http or https origin, as in "
          + "https://*.example.com.")
    }
    let suffix = text.dropFirst(prefix.count + 1)
    let domain = suffix.dropFirst().prefix { $0 != ":" }
    let labels = domain.split(separator: ".")
    guard Self.isDomain(domain.utf8), labels.last?.first?.isLetter == true else {
      throw Invalid(
        reason: "The * must be followed by a domain name in ASCII, as in https://*.example.com.")
    }
    let isRegistry =
      labels.count == 2 && labels[1].count == 2 && Self.registryLabels.contains(labels[0])
    guard labels.count > 1 || domain == "localhost", !isRegistry else {
      throw Invalid(
        reason: "The pattern would allow unrelated sites under .\(domain). Name your own domain, "
          + "as in https://*.example.\(domain).")
    }
    // Browsers write a port without leading zeros, and omit the scheme's default port.
    var port = ""
    if suffix.endIndex != domain.endIndex {
      guard let number = UInt16(suffix[domain.endIndex...].dropFirst()), number > 0 else {
        throw Invalid(reason: "The port must be a number from 1 to 65535.")
      }
      if number != (prefix == "https://" ? 443 : 80) { port = ":\(number)" }
    }
    self.prefix = prefix
    self.suffix = ".\(domain)\(port)"
  }

  /// - Parameter origin: The value of an `Origin` header in lower case.
  func matches(_ origin: String) -> Bool {
    guard origin.utf8.starts(with: prefix.utf8) else { return false }
    let authority = origin.utf8.dropFirst(prefix.utf8.count)
    return authority.suffix(suffix.utf8.count).elementsEqual(suffix.utf8)
      && Self.isDomain(authority.dropLast(suffix.utf8.count))
  }

  /// Whether `text` consists of one or more labels of lower-case letters, digits, hyphens and underscores.
  private static func isDomain(_ text: Substring.UTF8View) -> Bool {
    text.split(separator: UInt8(ascii: "."), omittingEmptySubsequences: false).allSatisfy { label in
      !label.isEmpty && label.allSatisfy(isLabelByte)
    }
  }

  private static func isLabelByte(_ byte: UInt8) -> Bool {
    switch Unicode.Scalar(byte) {
    case "a"..."z", "0"..."9", "-", "_": true
    default: false
    }
  }
}
