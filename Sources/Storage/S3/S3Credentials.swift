// Reads the bucket's credentials from the environment, from a file that is reloaded, or from a role.
import Glibc
import HTTPTransport
import StorageCore
import Synchronization
import Wire

/// The message never quotes the credentials.
package struct CredentialsError: Error {
  package let reason: String
}

/// A class, so that printing or interpolating it reveals nothing.
final class AccessKey: Sendable {
  let id: String
  let secret: String
  let sessionToken: String?

  static let variables = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]

  /// - Parameter names: The names of the ID, the secret and the session token in the source that `lookUp` reads.
  init(_ names: [String], lookUp: (String) -> String?) throws(CredentialsError) {
    let values = names.map { (lookUp($0) ?? "").withoutOuterWhitespace }
    for (name, value) in zip(names.prefix(2), values) where value.isEmpty {
      throw CredentialsError(reason: "\(name) is not set")
    }
    (id, secret, sessionToken) = (values[0], values[1], values[2].isEmpty ? nil : values[2])
  }

  func redact(_ text: String) -> String {
    [sessionToken, secret, id].compactMap { $0 }.reduce(text) { $0.replacing($1, with: "****") }
  }
}

package final class S3Credentials: Sendable {
  private enum Source {
    case variables(AccessKey)
    case file(CredentialsFile)
    case role(RoleSession)
  }

  private let origin: Source

  package init(environment: [String: String]) throws(CredentialsError) {
    origin = .variables(try AccessKey(AccessKey.variables) { environment[$0] })
  }

  /// Reads an AWS credentials file (INI), or the JSON that a `credential_process` prints.
  package init(file path: String, profile: String) throws(CredentialsError) {
    origin = .file(try CredentialsFile(path, profile: profile))
  }

  /// Starts the threads that renew the role's credentials, but sends no request.
  package init(role: RoleSource, trust: TrustStore, userAgent: String) {
    origin = .role(RoleSession(role, trust: trust, userAgent: userAgent))
  }

  /// Calls `reply` once, within this call or later on any thread. May block to reread a file.
  func withKey(_ reply: @escaping RoleSession.Reply) {
    switch origin {
    case .variables(let key): reply(.success(key))
    case .file(let file): reply(.success(file.current()))
    case .role(let session): session.withKey(reply)
    }
  }

  /// Nil unless the credentials belong to a role.
  var session: RoleSession? {
    guard case .role(let session) = origin else { return nil }
    return session
  }

  /// Where an operator must look if the credentials are rejected.
  var source: String {
    switch origin {
    case .variables: AccessKey.variables.joined(separator: ", ")
    case .file(let file): file.origin
    case .role(let session): session.origin
    }
  }

  /// Reads a file with credentials or a token.
  static func text(ofFile path: String) throws(CredentialsError) -> String {
    let bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(path, bytesMax: 256 << 10)
    } catch {
      guard case .system(_, let code) = error else {
        throw CredentialsError(reason: "the file is larger than 256 KiB")
      }
      throw CredentialsError(reason: String(cString: strerror(code)))
    }
    return String(decoding: bytes.dropFirst(UTF8Check.markLength(bytes)), as: UTF8.self)
  }
}

private final class CredentialsFile: Sendable {
  private struct State {
    var key: AccessKey
    var readAt = SystemTime().monotonic
    var reloadError: String?
  }

  private let path: String
  private let profile: String
  private let state: Mutex<State>

  init(_ path: String, profile: String) throws(CredentialsError) {
    let key = try Self.read(path, profile)
    self.path = path
    self.profile = profile
    state = Mutex(State(key: key))
  }

  /// Rereads the file at most once a second, and may block. An invalid file leaves the previous key in use, because
  /// another process may be writing it.
  func current() -> AccessKey {
    state.withLock { state in
      let now = SystemTime().monotonic
      guard now - state.readAt >= .seconds(1) else { return state.key }
      state.readAt = now
      do throws(CredentialsError) {
        state.key = try Self.read(path, profile)
        state.reloadError = nil
      } catch {
        state.reloadError = error.reason
      }
      return state.key
    }
  }

  var origin: String {
    let error = state.withLock { $0.reloadError }
    return "--tier-credentials-file" + (error.map { ", which could not be reloaded: \($0)" } ?? "")
  }

  private static func read(_ path: String, _ profile: String) throws(CredentialsError) -> AccessKey
  {
    let text = try S3Credentials.text(ofFile: path)
    if text.first(where: { !$0.isWhitespace }) == "{" {
      guard let document = try? JSONValue.parse(text) else {
        throw CredentialsError(reason: "the file is not valid JSON")
      }
      return try AccessKey(["AccessKeyId", "SecretAccessKey", "SessionToken"]) {
        document[$0]?.asString
      }
    }
    let values = section(profile, of: text)
    guard !values.isEmpty else {
      throw CredentialsError(reason: "the file has no profile [\(profile)]")
    }
    return try AccessKey(AccessKey.variables.map { $0.lowercased() }) { values[$0] }
  }

  /// Lines before the first section belong to the profile `default`.
  private static func section(_ profile: String, of text: String) -> [String: String] {
    var values: [String: String] = [:]
    var isSelected = profile == "default"
    for line in text.split(whereSeparator: \.isNewline).map(\.withoutOuterWhitespace) {
      if line.hasPrefix("[") {
        isSelected = line.hasPrefix("[\(profile)]") || line.hasPrefix("[profile \(profile)]")
      } else if isSelected, let sign = line.firstIndex(of: "=") {
        values[line[..<sign].withoutOuterWhitespace.lowercased()] = String(
          line[sign...].dropFirst())
      }
    }
    return values
  }
}

extension StringProtocol {
  var withoutOuterWhitespace: String {
    guard let last = lastIndex(where: { !$0.isWhitespace }) else { return "" }
    return String(self[...last].drop { $0.isWhitespace })
  }
}
