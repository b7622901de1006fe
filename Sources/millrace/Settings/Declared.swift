// Collects the settings from the properties that declare them.

/// Declares a property of `Configuration` as a setting. The flag, the environment variable, the key in the
/// configuration file and the help entry are all derived from this declaration. The initial value is the default.
@propertyWrapper
struct Declared<Value: Equatable & Sendable>: Equatable, Sendable, Declaration {
  var wrappedValue: Value
  /// A reference keeps `Configuration` small. Copying a hundred inline settings is slow to run and to compile.
  private let load: @Sendable () -> Setting
  var setting: Setting { load() }

  init(wrappedValue: Value, _ setting: Setting) {
    self.wrappedValue = wrappedValue
    load = { setting }
  }

  static func == (left: Self, right: Self) -> Bool { left.wrappedValue == right.wrappedValue }
}

private protocol Declaration {
  var setting: Setting { get }
}

extension Configuration {
  static let defaults = Configuration()
}

extension Setting {
  /// Every setting, in the order in which `--help` lists them.
  static let all = general + sql + tier + signedTokens + cluster
  static let general = declared(in: Configuration.defaults).filter { $0.name != "store" }
  static let sql = declared(in: Configuration.defaults.sql)
  static let tier = declared(in: Configuration.defaults.tier)
  static let signedTokens = declared(in: Configuration.defaults.signed)
  static let cluster =
    declared(in: Configuration.defaults).filter { $0.name == "store" }
    + declared(in: Configuration.defaults.cluster) + declared(in: Configuration.defaults.pools)

  /// The settings that describe one JWT issuer.
  static let jwtIssuerSettings = signedTokens.filter { $0.name != jwtIssuers.name }

  static func named(_ name: String) -> Setting {
    guard let setting = all.first(where: { $0.name == name }) else {
      preconditionFailure("unknown setting \(name)")
    }
    return setting
  }

  private static func declared(in group: Any) -> [Setting] {
    Mirror(reflecting: group).children.compactMap { ($0.value as? any Declaration)?.setting }
  }
}
