// Generates command-line flags from the declared settings.
import ArgumentParser
import Synchronization
import Wire

struct ServeOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Configuration file: a JSON object whose keys are the flag names with _ instead of -. [env: \
      MILLRACE_CONFIG]
      """,
      valueName: "PATH"))
  var config: String?

  @Flag(help: "Print the effective settings in the configuration file format and exit.")
  var printConfig = false

  @OptionGroup(title: "Settings") var general: SettingFlags<General>
  @OptionGroup(title: "SQL settings") var sql: SettingFlags<SQLLimits>
  @OptionGroup(title: "Object storage settings") var tier: SettingFlags<Tiering>
  @OptionGroup(title: "JWT authentication settings") var signed: SettingFlags<JWT>
  @OptionGroup(title: "Cluster settings") var cluster: SettingFlags<Clustering>

  var given: [(setting: String, text: String)] {
    general.given + sql.given + tier.given + signed.given + cluster.given
  }

  enum General: SettingGroup { static let settings = Setting.general }
  enum SQLLimits: SettingGroup { static let settings = Setting.sql }
  enum Tiering: SettingGroup { static let settings = Setting.tier }
  enum JWT: SettingGroup { static let settings = Setting.signedTokens }
  enum Clustering: SettingGroup { static let settings = Setting.cluster }
}

/// The settings in one section of a command's help.
protocol SettingGroup: Sendable {
  static var settings: [Setting] { get }
}

/// An option group with one flag for each setting of `Group`.
///
/// ArgumentParser discovers a type's flags with `Mirror` and fills them in with `Decodable`. This type implements both
/// from the list of settings, so it needs no property for each flag.
struct SettingFlags<Group: SettingGroup>: ParsableArguments, CustomReflectable {
  /// The settings that were specified on the command line, with their unparsed values.
  private(set) var given: [(setting: String, text: String)] = []

  init() {}

  var customMirror: Mirror {
    let children: [Mirror.Child] = Group.settings.map { ($0.name, Self.definition(of: $0)) }
    return Mirror(self, children: children)
  }

  private static func definition(of setting: Setting) -> Any {
    let name = NameSpecification.customLong(setting.name)
    let help = ArgumentHelp.setting(setting.name)
    if setting.placeholder == nil {
      return Flag<Bool?>(name: name, inversion: .prefixedNo, help: help)
    }
    if setting.isRepeatable {
      return Option<[String]>(wrappedValue: [], name: name, parsing: .singleValue, help: help)
    }
    return Option<String?>(name: name, help: help)
  }

  init(from decoder: any Decoder) throws {
    let flags = try decoder.container(keyedBy: SettingKey.self)
    for setting in Group.settings {
      let key = SettingKey(stringValue: setting.name)
      let text: String?
      if setting.placeholder == nil {
        text = try flags.decode(Flag<Bool?>.self, forKey: key).wrappedValue.map { String($0) }
      } else if setting.isRepeatable {
        let items = try flags.decode(Option<[String]>.self, forKey: key).wrappedValue
        text = items.isEmpty ? nil : items.joined(separator: ",")
      } else {
        text = try flags.decode(Option<String?>.self, forKey: key).wrappedValue
      }
      if let text { given.append((setting.name, text)) }
    }
  }
}

private struct SettingKey: CodingKey {
  let stringValue: String
  var intValue: Int? { nil }

  init(stringValue: String) { self.stringValue = stringValue }
  init?(intValue: Int) { nil }
}

extension ArgumentHelp {
  /// Returns a setting's help text, followed by its default and its environment variable.
  static func setting(_ name: String) -> ArgumentHelp {
    settingHelp.withLock { cache in
      if let help = cache[name] { return help }
      let help = describing(Setting.named(name))
      cache[name] = help
      return help
    }
  }

  /// ArgumentParser asks for the definition of every flag several times while it parses one command line.
  private static let settingHelp = Mutex<[String: ArgumentHelp]>([:])

  private static func describing(_ setting: Setting) -> ArgumentHelp {
    let shown = setting.show(.defaults)
    let value = shown == .array([]) ? nil : shown.map { $0.asString ?? $0.text() }
    let details = (value.map { "default: \($0); " } ?? "") + "env: \(setting.environmentName)"
    return ArgumentHelp("\(setting.help) [\(details)]", valueName: setting.placeholder)
  }
}
