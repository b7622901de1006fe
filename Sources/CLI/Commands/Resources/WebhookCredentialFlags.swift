// The flags of `millrace subscriptions` for a webhook's credentials.
import ArgumentParser
import Glibc
import Wire

/// Secrets are read from files, because other users of the machine can see a command's arguments.
struct WebhookCredentialFlags: ParsableArguments {
  @Flag(help: "Webhooks: never show the path and query of the URL again.")
  var secretUrl = false
  @Option(help: ArgumentHelp("Webhooks: user name for Basic authentication.", valueName: "NAME"))
  var basicUser: String?
  @Option(
    help: ArgumentHelp(
      "Webhooks: file with the password for Basic authentication.", valueName: "PATH"))
  var basicPasswordFile: String?
  @Option(help: ArgumentHelp("Webhooks: OAuth 2 token endpoint.", valueName: "URL"))
  var oauthTokenUrl: String?
  @Option(help: ArgumentHelp("Webhooks: OAuth 2 client ID.", valueName: "ID"))
  var oauthClientId: String?
  @Option(help: ArgumentHelp("Webhooks: file with the OAuth 2 client secret.", valueName: "PATH"))
  var oauthSecretFile: String?
  @Option(help: ArgumentHelp("Webhooks: OAuth 2 scopes, separated by spaces.", valueName: "SCOPES"))
  var oauthScope: String?
  @Option(help: ArgumentHelp("Webhooks: OAuth 2 audience.", valueName: "TEXT"))
  var oauthAudience: String?
  @Option(
    help: ArgumentHelp(
      "Webhooks: how to send the OAuth 2 client secret (`basic` or `body`).", valueName: "STYLE"))
  var oauthClientAuth: String?
  @Option(
    help: ArgumentHelp(
      "Webhooks: client certificate (PEM) to present to the endpoint.", valueName: "PATH"))
  var webhookCert: String?
  @Option(
    help: ArgumentHelp("Webhooks: private key (PEM) of the client certificate.", valueName: "PATH"))
  var webhookKey: String?
  @Option(
    help: ArgumentHelp("Webhooks: additional CA certificates (PEM) to trust.", valueName: "PATH"))
  var webhookCa: String?

  private static let fileBytesMax = 32 << 10

  func add(to delivery: inout JSONObject) throws(CommandError) {
    if secretUrl { delivery["secret_url"] = true }
    let basic = Self.object([
      ("username", basicUser), ("password", try Self.read(basicPasswordFile)),
    ])
    let oauth = Self.object([
      ("token_url", oauthTokenUrl), ("client_id", oauthClientId),
      ("client_secret", try Self.read(oauthSecretFile)), ("scope", oauthScope),
      ("audience", oauthAudience), ("client_auth", oauthClientAuth),
    ])
    // The server rejects a mixture of the two types, and names the field that does not belong.
    var auth = basic
    for (name, value) in oauth { auth[name] = value }
    if !auth.isEmpty {
      auth["type"] = .string(oauth.isEmpty ? "basic" : "oauth2")
      delivery["auth"] = .object(auth)
    }
    let tls = Self.object([
      ("certificate", try Self.read(webhookCert)), ("key", try Self.read(webhookKey)),
      ("ca", try Self.read(webhookCa)),
    ])
    if !tls.isEmpty { delivery["tls"] = .object(tls) }
  }

  private static func object(_ members: [(String, String?)]) -> JSONObject {
    JSONObject(members.compactMap { name, value in value.map { (name, .string($0)) } })
  }

  /// Returns the text of a file without its final line break.
  private static func read(_ path: String?) throws(CommandError) -> String? {
    guard let path else { return nil }
    guard let file = fopen(path, "r") else { throw InputBytes.readError(path) }
    defer { fclose(file) }
    var bytes = [UInt8](repeating: 0, count: fileBytesMax + 1)
    let count = fread(&bytes, 1, fileBytesMax + 1, file)
    guard ferror(file) == 0 else { throw InputBytes.readError(path) }
    guard count <= fileBytesMax, var text = String(validating: bytes[..<count], as: UTF8.self)
    else {
      throw CommandError(
        "\(path) is not a text file of at most \(fileBytesMax) bytes",
        hint: "Convert certificates and keys to PEM.", code: ExitCodes.usage)
    }
    if text.last?.isNewline == true { text.removeLast() }
    return text
  }
}
