// Parses the URL of a PostgreSQL or MySQL database into the settings of an included source.
import Wire

/// No error quotes the URL, because a malformed one can have its password in any position.
struct DatabaseURL {
  enum System {
    case postgres, mysql

    var sourceType: String { self == .postgres ? "source-postgres" : "source-mysql" }
    var defaultPort: Int64 { self == .postgres ? 5432 : 3306 }
  }

  private static let systems: [String: System] = [
    "postgres": .postgres, "postgresql": .postgres, "mysql": .mysql, "mariadb": .mysql,
  ]
  private static let settingsByParameter = [
    "sslmode": "ssl_mode", "ssl-mode": "ssl_mode", "sslrootcert": "ssl_root_certificate",
    "ssl-ca": "ssl_root_certificate", "user": "username", "password": "password",
  ]
  /// The TLS modes of MySQL's clients, and the names that the sources use.
  private static let sslModes = [
    "disabled": "disable", "preferred": "prefer", "required": "require", "verify_ca": "verify-ca",
    "verify_identity": "verify-full",
  ]

  let system: System
  let database: String
  /// The connection settings that the URL or the database's usual environment variables specify.
  private(set) var config = JSONObject()

  init(_ text: String) throws(CommandError) {
    let (scheme, afterScheme) = Self.split(text[...], at: ":")
    guard let system = Self.systems[scheme.lowercased()], let afterScheme,
      afterScheme.hasPrefix("//")
    else {
      throw Self.invalid("must start with postgres://, postgresql://, mysql:// or mariadb://")
    }
    let authority = afterScheme.dropFirst(2).prefix { !"/?#".contains($0) }
    let rest = afterScheme[authority.endIndex...]
    guard !rest.contains("@"), !rest.contains("#") else {
      throw Self.invalid("has a special character that is not percent-encoded")
    }
    let (path, query) = Self.split(rest, at: "?")
    guard path.count > 1 else { throw Self.invalid("has no database name") }
    self.system = system
    database = try Self.decoded(path.dropFirst())
    config["database"] = .string(database)
    let sign = authority.lastIndex(of: "@")
    try readAddress(sign.map { authority[$0...].dropFirst() } ?? authority)
    if let sign {
      let (user, password) = Self.split(authority[..<sign], at: ":")
      if !user.isEmpty { config["username"] = .string(try Self.decoded(user)) }
      if let password { config["password"] = .string(try Self.decoded(password)) }
    }
    try readParameters(query ?? "")
    readEnvironment()
    guard config["username"] != nil else { throw Self.invalid("has no user name") }
    if let mode = config["ssl_mode"]?.asString?.lowercased() {
      config["ssl_mode"] = .string(Self.sslModes[mode] ?? mode)
    }
  }

  /// Whether a source with these settings connects to the same database server.
  func hasSameServer(as other: JSONValue) -> Bool {
    other["host"] == config["host"]
      && (other["port"]?.asInteger ?? system.defaultPort) == config["port"]?.asInteger
  }

  private mutating func readAddress(_ address: Substring) throws(CommandError) {
    var (host, port) = Self.split(address, at: ":")
    if address.hasPrefix("["), let end = address.firstIndex(of: "]") {
      host = address[..<end].dropFirst()
      port = Self.split(address[end...], at: ":").1
    }
    guard !host.isEmpty else { throw Self.invalid("has no host") }
    let number: Int64? = if let port { Int64(port) } else { system.defaultPort }
    guard let number, (1...65535).contains(number) else {
      throw Self.invalid("has a port that is not a number from 1 to 65535")
    }
    config["host"] = .string(try Self.decoded(host))
    config["port"] = .integer(number)
  }

  private mutating func readParameters(_ query: Substring) throws(CommandError) {
    for parameter in query.split(separator: "&") {
      let (name, value) = Self.split(parameter, at: "=")
      guard let setting = Self.settingsByParameter[String(name)], let value else {
        let supported = Self.settingsByParameter.keys.sorted().joined(separator: ", ")
        throw Self.invalid("has a parameter other than \(supported)")
      }
      config[setting] = .string(try Self.decoded(value))
    }
  }

  private mutating func readEnvironment() {
    let variables =
      system == .postgres
      ? [("password", "PGPASSWORD"), ("username", "PGUSER"), ("ssl_mode", "PGSSLMODE")]
      : [("password", "MYSQL_PWD")]
    for (setting, variable) in variables where config[setting] == nil {
      if let value = EnvironmentVariables[variable] { config[setting] = .string(value) }
    }
  }

  /// Returns the text before the first `separator`, and the text after it if there is one.
  static func split(_ text: Substring, at separator: Character) -> (Substring, Substring?) {
    guard let index = text.firstIndex(of: separator) else { return (text, nil) }
    return (text[..<index], text[index...].dropFirst())
  }

  private static func decoded(_ text: Substring) throws(CommandError) -> String {
    let parts = text.utf8.split(separator: UInt8(ascii: "%"), omittingEmptySubsequences: false)
    var bytes = Array(parts[0])
    for part in parts.dropFirst() {
      let digits = String(decoding: part.prefix(2), as: UTF8.self)
      guard digits.count == 2, digits.allSatisfy(\.isHexDigit), let byte = UInt8(digits, radix: 16)
      else { throw invalid("has a % that is not followed by two hexadecimal digits") }
      bytes.append(byte)
      bytes += part.dropFirst(2)
    }
    guard let result = String(validating: bytes, as: UTF8.self) else {
      throw invalid("has percent-encoded text that is not UTF-8")
    }
    return result
  }

  private static func invalid(_ reason: String) -> CommandError {
    CommandError(
      "the database URL \(reason)",
      hint: "Write it like postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=require. Within a "
        + "part, write @ / ? # % as %40 %2F %3F %23 %25.", code: ExitCodes.usage)
  }
}
