// Stores named servers and tokens in a file that only its owner can read.
import Glibc
import Wire

/// The contents of `$XDG_CONFIG_HOME/millrace/profiles.json`, which maps each name to `{"url": …, "token": …}`.
package struct Profiles {
  private static let bytesMax = 1 << 20
  static let defaultName = "default"

  let path: String
  package var members: JSONObject

  package static var path: String {
    let home = EnvironmentVariables["HOME"] ?? "."
    return (EnvironmentVariables["XDG_CONFIG_HOME"] ?? "\(home)/.config")
      + "/millrace/profiles.json"
  }

  package static func read() throws(CommandError) -> Profiles {
    let path = path
    let bytes: [UInt8]
    do throws(PrivateFileFault) {
      bytes = try SmallFile.readPrivate(path, bytesMax: bytesMax)
    } catch {
      switch error {
      case .file(.system(_, ENOENT)), .file(.system(_, ENOTDIR)):
        return Profiles(path: path, members: [:])
      case .file(let cause):
        throw CommandError(
          "cannot read \(path): \(cause.displayText)", code: ExitCodes.configuration)
      case .exposed:
        throw CommandError(
          "\(path) contains tokens, but other users have access to it",
          hint: "Restrict its permissions: chmod 600 '\(path)'",
          code: ExitCodes.configuration)
      }
    }
    let document = JSONValue.parsing(bytes)
    guard let members = document?.asObject, members.allSatisfy({ $0.value["url"]?.asString != nil })
    else {
      throw CommandError(
        "\(path) is not a valid profiles file",
        hint:
          "Fix the file, or delete it and recreate the profiles with `millrace profiles set`.",
        code: ExitCodes.configuration)
    }
    return Profiles(path: path, members: members)
  }

  /// The profile that is used when no flag or variable selects a server.
  package var defaultServer: ServerEndpoint? { members[Self.defaultName].map(Self.server) }

  package func server(_ name: String) throws(CommandError) -> ServerEndpoint {
    if let profile = members[name] { return Self.server(profile) }
    let suggestion = Spelling.nearest(to: name, among: members.names).map {
      "Did you mean \"\($0)\"?"
    }
    throw CommandError(
      "profile \"\(name)\" does not exist",
      hint: suggestion ?? "Create it with: millrace profiles set \(name) --url URL",
      code: ExitCodes.configuration)
  }

  private static func server(_ profile: JSONValue) -> ServerEndpoint {
    var server = ServerEndpoint()
    server.url = profile["url"]?.asString ?? server.url
    server.token = profile["token"]?.asString
    server.caFile = profile["cacert"]?.asString
    server.certificate = profile["client_cert"]?.asString
    server.key = profile["client_key"]?.asString
    return server
  }

  /// Reads, changes and replaces the file while holding its lock.
  package static func change(_ body: (inout JSONObject) throws(CommandError) -> Void)
    throws(CommandError)
  {
    let path = path
    makeDirectories(above: path)
    try SmallFile.whileLocked(path) { () throws(CommandError) in
      var profiles = try read()
      try body(&profiles.members)
      do throws(FileFault) {
        let text = JSONValue.object(profiles.members).text() + "\n"
        try SmallFile.replace(path, with: text.utf8, mode: 0o600)
      } catch {
        throw CommandError(
          "cannot write \(path): \(error.displayText)", code: ExitCodes.configuration)
      }
    }
  }

  /// Creates the missing parent directories of `path`, accessible only to the user.
  static func makeDirectories(above path: String) {
    var end = path.startIndex
    while let slash = path[path.index(after: end)...].firstIndex(of: "/") {
      mkdir(String(path[..<slash]), 0o700)
      end = slash
    }
  }
}
