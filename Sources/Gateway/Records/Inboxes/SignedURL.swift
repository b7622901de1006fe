// Reconstructs the URL that a sender has signed.
import GatewayCore
import Wire

struct SignedURL {
  /// The characters that `URLForm.decoded` unescapes, as HubSpot does.
  private static let delimiters = ":/?@!$'()*,;"

  /// The URL without its query, which can contain secrets.
  let base: String
  private let query: String

  init(_ head: RequestHead, publicURL: String?) {
    func forwarded(_ name: String) -> String? {
      head.sharedHeaders[name]?.prefix { !",/?".contains($0) }.trimmed()
    }
    let isSecure = forwarded("x-forwarded-proto").map { $0 == "https" } ?? head.isTLS
    let host = forwarded("x-forwarded-host") ?? head.authority
    base = publicURL ?? "\(isSecure ? "https" : "http")://\(host)\(head.path)"
    query = head.query.map { "?" + $0 } ?? ""
  }

  /// Returns the exact URL, and the other spelling that `form` allows.
  func spellings(_ form: SignatureFormat.URLForm) -> [String] {
    let exact = base + query
    let other =
      switch form {
      case .exact: exact
      case .decoded: Self.decodingDelimiters(exact)
      case .optionalPort: togglingPort + query
      }
    return other == exact ? [exact] : [exact, other]
  }

  /// The base without its port if it has one, and otherwise with the default port.
  private var togglingPort: String {
    let isSecure = base.hasPrefix("https")
    let authority = base.dropFirst(isSecure ? 8 : 7).prefix { $0 != "/" }
    let path = base[authority.endIndex...]
    if authority.last != "]", let colon = authority.lastIndex(of: ":") {
      return "\(base[..<colon])\(path)"
    }
    return "\(base[..<authority.endIndex]):\(isSecure ? 443 : 80)\(path)"
  }

  private static func decodingDelimiters(_ url: String) -> String {
    let pieces = url.split(separator: "%", omittingEmptySubsequences: false)
    return pieces.dropFirst().reduce(into: String(pieces[0])) { text, piece in
      if let byte = Hexadecimal.decode(piece.prefix(2))?.first, delimiters.utf8.contains(byte) {
        text += "\(Unicode.Scalar(byte))\(piece.dropFirst(2))"
      } else {
        text += "%\(piece)"
      }
    }
  }
}
