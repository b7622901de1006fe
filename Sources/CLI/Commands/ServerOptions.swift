// Selects a server and its credentials from flags, environment variables and profiles.
import ArgumentParser
import Glibc
import Wire

/// The TLS flags of a request or a profile.
struct TLSOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "CA certificates (PEM) to trust when verifying the server.", valueName: "PATH"))
  var cacert: String?

  @Option(
    help: ArgumentHelp(
      "Client certificate (PEM), for servers that require mutual TLS.", valueName: "PATH"))
  var clientCert: String?

  @Option(
    help: ArgumentHelp(
      """
      Private key (PEM) of the client certificate. By default, the key is read from the \
      --client-cert file.
      """,
      valueName: "PATH"))
  var clientKey: String?
}

/// The flags of every command that talks to a server.
package struct ServerOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Server URL. Defaults to the first of these that is set: the selected profile, MILLRACE_URL, \
      the profile named "default", \(ServerEndpoint.defaultURL).
      """,
      valueName: "URL"))
  var url: String?

  @Option(
    help: ArgumentHelp(
      """
      Access token. Defaults to the token of the profile that you select. If you select no \
      profile, MILLRACE_TOKEN is used if it is set. Other users of this machine can see \
      command-line arguments, so prefer @PATH, which reads the token from a file.
      """, valueName: "TOKEN"))
  var token: String?

  @Option(
    help: ArgumentHelp(
      """
      Profile to use (see `millrace profiles set`). Defaults to MILLRACE_PROFILE, unless you use \
      --url.
      """,
      valueName: "NAME"))
  var profile: String?

  @OptionGroup var tls: TLSOptions

  package init() {}

  /// Whether a flag selects a server.
  package var isGiven: Bool { url != nil || profile != nil }

  /// Whether flags, environment variables or the default profile select a server.
  package var namesServer: Bool {
    if isGiven || EnvironmentVariables["MILLRACE_URL"] != nil
      || EnvironmentVariables["MILLRACE_PROFILE"] != nil
    {
      return true
    }
    // An invalid profiles file may contain a default profile, so `server()` gets to report it.
    do throws(CommandError) {
      return try Profiles.read().defaultServer != nil
    } catch {
      return access(Profiles.path, F_OK) == 0
    }
  }

  /// Whether --token or MILLRACE_TOKEN provides a token.
  package var hasToken: Bool { token != nil || EnvironmentVariables["MILLRACE_TOKEN"] != nil }

  /// Returns the default URL if a Millrace server responds there. The request has no credentials and is not retried.
  package static func runningDefaultServer() -> String? {
    let client = Client(ServerEndpoint())
    var request = ClientRequest("GET", "/livez")
    request.timeout = .seconds(5)
    let responses = try? client.sendConcurrently([request])
    if let signal = Interruption.signal { Interruption.end(by: signal) }
    guard let response = responses?[0], response["request-id"] != nil else { return nil }
    return client.server.url
  }

  /// Warns about the credentials that were given to a command that sends no request.
  package func warnUnused(because reason: String) {
    Messages.ignored(
      [
        "--token": token != nil, "--cacert": tls.cacert != nil,
        "--client-cert": tls.clientCert != nil,
        "--client-key": tls.clientKey != nil,
      ], because: reason)
  }

  /// Resolves the server. A profile's token is sent only to that profile's URL.
  func server() throws(CommandError) -> ServerEndpoint {
    var server = ServerEndpoint()
    let named = profile ?? (url == nil ? EnvironmentVariables["MILLRACE_PROFILE"] : nil)
    let variable = url == nil ? EnvironmentVariables["MILLRACE_URL"] : nil
    if let named {
      server = try Profiles.read().server(named)
    } else if url == nil, variable == nil {
      server = try Profiles.read().defaultServer ?? server
    }
    if let url {
      let given = try ServerEndpoint.checked(url: url, from: "--url")
      if named != nil, given != server.url { server.token = nil }
      server.url = given
    } else if named == nil, let variable {
      server.url = try ServerEndpoint.checked(url: variable, from: "MILLRACE_URL")
    }
    if let token {
      server.token = try Self.token(token)
    } else if named == nil, let token = EnvironmentVariables["MILLRACE_TOKEN"] {
      server.token = try ServerEndpoint.checked(token: token, from: "MILLRACE_TOKEN")
    }
    server.caFile = tls.cacert ?? server.caFile ?? EnvironmentVariables["SSL_CERT_FILE"]
    server.certificate = tls.clientCert ?? server.certificate
    server.key = tls.clientKey ?? (tls.clientCert == nil ? server.key : nil)
    if server.url.hasPrefix("http://") {
      Messages.ignored(
        ["--cacert": tls.cacert != nil, "--client-cert": tls.clientCert != nil],
        because: "\(server.url) does not use TLS")
    }
    Messages.ignored(
      ["--client-key": tls.clientKey != nil && server.certificate == nil],
      because: "there is no --client-cert")
    return server
  }

  /// Reads a token that is given directly or as `@PATH`.
  static func token(_ text: String, flag: String = "--token") throws(CommandError) -> String {
    guard text.hasPrefix("@") else { return try ServerEndpoint.checked(token: text, from: flag) }
    let path = String(text.dropFirst())
    let bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(path, bytesMax: 64 << 10)
    } catch {
      throw CommandError(
        "\(flag): cannot read \(path): \(error.displayText)", code: ExitCodes.noInput)
    }
    return try ServerEndpoint.checked(token: String(decoding: bytes, as: UTF8.self), from: path)
  }
}
