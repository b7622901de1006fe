// Parses the `--store` URL, which names either a directory or NATS JetStream servers.
import Engine
import Wire

enum StoreLocation: Sendable, Equatable {
  /// The local disk. A path, if present, becomes the data directory.
  case file(String?)
  case nats(NATSLocation)

  var isCluster: Bool { if case .nats = self { true } else { false } }
}

/// The NATS servers, and the cluster's name on them.
struct NATSLocation: Sendable, Equatable, CustomStringConvertible {
  static let port = 4222

  var servers: [ListenAddress]
  var name: String
  var user: String?
  var password: Secret?

  /// The URL with its password redacted. The parser rejects the placeholder.
  var description: String {
    let login = user.map { $0 + (password == nil ? "" : ":" + Secret.shown) + "@" } ?? ""
    return "nats://\(login)\(servers.map(\.description).joined(separator: ","))/\(name)"
  }
}

/// A string that is redacted when it is printed or dumped.
struct Secret: Sendable, Equatable, CustomStringConvertible, CustomDebugStringConvertible,
  CustomReflectable
{
  static let shown = "********"

  let text: String
  init(_ text: String) { self.text = text }

  var description: String { Self.shown }
  var debugDescription: String { Self.shown }
  var customMirror: Mirror { Mirror(self, children: []) }
}

extension StoreLocation {
  private static let hint =
    "Use the format file:/var/lib/millrace or nats://nats-1:4222,nats-2:4222/NAME."

  /// Errors never repeat the text, because it can contain a password.
  static func read(_ text: String) throws(Setting.Rejection) -> StoreLocation {
    if text.hasPrefix("file:") {
      let path = String(text.dropFirst("file:".count))
      guard !path.isEmpty else {
        throw Setting.Rejection(reason: "the directory is missing after file:", hint: hint)
      }
      return .file(path)
    }
    guard text.hasPrefix("nats://") else {
      throw Setting.Rejection(
        reason: "the URL must start with file: or nats://", hint: hint)
    }
    return .nats(try NATSLocation(text.dropFirst("nats://".count)))
  }

  /// Returns the store's URL. `data` is the data directory.
  func text(data: String) -> String {
    switch self {
    case .file(let path): "file:\(path ?? data)"
    case .nats(let location): location.description
    }
  }
}

extension NATSLocation {
  /// Parses `[user[:password]@]host[:port][,host[:port]…]/NAME`. The credentials extend to the last @ and are not
  /// percent-decoded.
  fileprivate init(_ text: Substring) throws(Setting.Rejection) {
    func refusal(_ reason: String, _ hint: String) -> Setting.Rejection {
      Setting.Rejection(reason: reason, hint: hint)
    }
    guard let slash = text.lastIndex(of: "/"),
      JetStreamSettings.isName(text[text.index(after: slash)...])
    else {
      throw refusal(
        "the URL does not end with a valid cluster name",
        """
        End the URL with /NAME, where NAME has 1 to \(JetStreamSettings.nameBytesMax) lowercase \
        letters, digits or hyphens and is the same on all nodes.
        """)
    }
    name = String(text[text.index(after: slash)...])
    var hosts = text[..<slash]
    if let at = hosts.lastIndex(of: "@") {
      let login = hosts[..<at]
      hosts = hosts[hosts.index(after: at)...]
      let colon = login.firstIndex(of: ":")
      user = String(login[..<(colon ?? login.endIndex)])
      password = colon.map { Secret(String(login[login.index(after: $0)...])) }
      guard user?.isEmpty == false else {
        throw refusal(
          "the URL has no user name before the @", "Use the format nats://user:password@….")
      }
      guard password?.text != Secret.shown else {
        throw refusal(
          "the password in the URL is a redacted placeholder",
          "Use the real password, or use --store-credentials.")
      }
    }
    servers = []
    for host in hosts.split(separator: ",", omittingEmptySubsequences: false) {
      guard let server = ListenAddress(String(host)) ?? ListenAddress("\(host):\(Self.port)"),
        server.port > 0
      else {
        throw refusal(
          "a server in the URL is not a valid HOST:PORT address",
          "Use the format nats://nats-1:4222,nats-2:4222/NAME.")
      }
      servers.append(server)
    }
  }
}
