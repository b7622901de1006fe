// Parses the URL of a PostgreSQL or MySQL database into the settings of an included source.
import Wire

/// A PostgreSQL URL has the syntax of libpq, which also validates the parameters that have no setting of their own.
///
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
    "host": "host", "port": "port", "dbname": "database",
  ]
  /// The TLS modes of MySQL's clients, and the names that the sources use.
  private static let sslModes = [
    "disabled": "disable", "preferred": "prefer", "required": "require", "verify_ca": "verify-ca",
    "verify_identity": "verify-full",
  ]

  let system: System
  /// The connection settings that the URL or the database's usual environment variables specify.
  private(set) var config = JSONObject()

  init(_ text: String) throws(CommandError) {
    let (scheme, afterScheme) = Self.split(text[...], at: ":")
    guard let system = Self.systems[scheme.lowercased()], let afterScheme,
      afterScheme.hasPrefix("//")
    else {
      throw Self.invalid("must start with postgres://, postgresql://, mysql:// or mariadb://")
    }
    self.system = system
    let rest = try readCredentials(afterScheme.dropFirst(2))
    let (location, query) = Self.split(rest, at: "?")
    let (addresses, path) = Self.split(location, at: "/")
    guard !location.contains("@"), system == .postgres || !rest.contains(where: "@#".contains)
    else {
      throw Self.unencoded
    }
    try readAddresses(addresses)
    set("database", to: try Self.decoded(path ?? ""))
    try readParameters(query ?? "")
    readEnvironment()
    try readPorts()
    if let mode = config["ssl_mode"]?.asString?.lowercased() {
      config["ssl_mode"] = .string(Self.sslModes[mode] ?? mode)
    }
    if system == .postgres {
      if database == nil { set("database", to: config["username"]?.asString ?? "") }
      return
    }
    for (setting, title) in [
      ("host", "host"), ("database", "database name"), ("username", "user name"),
    ]
    where config[setting] == nil {
      throw Self.invalid("has no \(title)")
    }
  }

  /// Nil if libpq chooses the database, by the name of the user that runs the source.
  var database: String? { config["database"]?.asString }

  /// Whether a source with these settings connects to the same database server.
  func hasSameServer(as other: JSONValue) -> Bool {
    let own = JSONValue.object(config)
    return ["host", "parameters.hostaddr", "parameters.port"].allSatisfy {
      other.at($0) == own.at($0)
    }
      && (other["port"]?.asInteger ?? system.defaultPort) == config["port"]?.asInteger
  }

  /// Leaves a setting at its default if `value` is empty.
  private mutating func set(_ setting: String, to value: String) {
    if !value.isEmpty { config[setting] = .string(value) }
  }

  private mutating func setParameter(_ name: String, to value: String) {
    config["parameters"] = (config["parameters"] ?? [:]).merging(adding: [name: .string(value)])
  }

  /// Returns the text after the user name and password. A password can contain `@`, `?` and `#`.
  private mutating func readCredentials(_ text: Substring) throws(CommandError) -> Substring {
    guard let first = text.prefix(while: { $0 != "/" }).firstIndex(of: "@"),
      !Self.endsInQuery(text[..<first])
    else { return text }
    let sign = text[first...].prefix { !"/?".contains($0) }.lastIndex(of: "@") ?? first
    let (user, password) = Self.split(text[..<sign], at: ":")
    set("username", to: try Self.decoded(user))
    if let password { config["password"] = .string(try Self.decoded(password)) }
    return text[sign...].dropFirst()
  }

  /// Whether `text` is `HOST?…` or `HOST:PORT?NAME=…`, so that an `@` after it belongs to a parameter.
  private static func endsInQuery(_ text: Substring) -> Bool {
    guard case (let address, let query?) = split(text, at: "?") else { return false }
    guard let colon = address.lastIndex(of: ":") else { return true }
    return UInt64(address[colon...].dropFirst()) != nil && query.contains("=")
  }

  /// Sets `host` and `port` to lists that are separated by commas.
  private mutating func readAddresses(_ addresses: Substring) throws(CommandError) {
    var (hosts, ports): ([Substring], [Substring]) = ([], [])
    for address in addresses.split(separator: ",", omittingEmptySubsequences: false) {
      var (host, port) = Self.split(address, at: ":")
      if address.hasPrefix("["), let end = address.firstIndex(of: "]") {
        host = address[..<end].dropFirst()
        port = Self.split(address[end...], at: ":").1
      }
      hosts.append(host)
      ports.append(port ?? "")
    }
    guard system == .postgres || hosts.count == 1 else { throw Self.invalid("has several hosts") }
    set("host", to: try Self.decoded(hosts.joined(separator: ",")[...]))
    set("port", to: try Self.decoded(ports.joined(separator: ",")[...]))
  }

  /// Replaces the list in `port` with its first number. A list of different ports becomes a libpq parameter.
  private mutating func readPorts() throws(CommandError) {
    var ports: [Int64] = []
    let list = config["port"]?.asString ?? ""
    for text in list.split(separator: ",", omittingEmptySubsequences: false) {
      guard let port = text.isEmpty ? system.defaultPort : Int64(text), (1...65535).contains(port)
      else { throw Self.invalid("has a port that is not a number from 1 to 65535") }
      ports.append(port)
    }
    config["port"] = .integer(ports[0])
    if Set(ports).count > 1 {
      setParameter("port", to: ports.map(String.init).joined(separator: ","))
    }
  }

  private mutating func readParameters(_ query: Substring) throws(CommandError) {
    for parameter in query.split(separator: "&") {
      let (encodedName, encodedValue) = Self.split(parameter, at: "=")
      guard let encodedValue else { throw Self.invalid("has a parameter without a value") }
      let (name, value) = (try Self.decoded(encodedName), try Self.decoded(encodedValue))
      guard !name.contains("@") else { throw Self.unencoded }
      if let setting = Self.settingsByParameter[name] {
        set(setting, to: value)
      } else if system == .mysql {
        let supported = Self.settingsByParameter.keys.sorted().joined(separator: ", ")
        throw Self.invalid("has a parameter other than \(supported)")
      } else if name == "requiressl" || (name == "ssl" && value == "true") {
        set("ssl_mode", to: name == "ssl" || value.hasPrefix("1") ? "require" : "prefer")
      } else {
        setParameter(name, to: value)
      }
    }
  }

  private mutating func readEnvironment() {
    var variables = [("password", system == .postgres ? "PGPASSWORD" : "MYSQL_PWD")]
    if system == .postgres {
      variables += [("username", "PGUSER"), ("ssl_mode", "PGSSLMODE"), ("database", "PGDATABASE")]
      if config["host"] == nil { variables += [("host", "PGHOST"), ("port", "PGPORT")] }
    }
    for (setting, variable) in variables where config[setting] == nil {
      set(setting, to: EnvironmentVariables[variable] ?? "")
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

  private static var unencoded: CommandError {
    invalid("has a special character that is not percent-encoded")
  }

  private static func invalid(_ reason: String) -> CommandError {
    CommandError(
      "the database URL \(reason)",
      hint: "Write it like postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=require. Within a "
        + "part, write @ / ? # % as %40 %2F %3F %23 %25.", code: ExitCodes.usage)
  }
}
