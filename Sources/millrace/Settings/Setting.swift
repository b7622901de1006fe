// Describes a setting: its names, its help text, and how its value is parsed and printed.
import Wire

/// A setting can be specified as a flag, as an environment variable, or in the configuration file.
struct Setting: Sendable {
  /// The flag without its leading dashes. The other names are derived from it.
  let name: String
  /// The name of the value in `--help`, or nil for a boolean flag.
  let placeholder: String?
  let help: String
  /// Parses and validates a value, and stores it in the configuration.
  let read: @Sendable (String, inout Configuration) throws(Rejection) -> Void
  /// Returns the value in the configuration file's format, or nil if it is not set.
  let show: @Sendable (Configuration) -> JSONValue?
  /// Whether `read` receives an array from the configuration file as JSON, instead of joined with commas.
  var readsJSONArrays = false
  /// Whether the flag can be repeated. Its values are then joined with commas.
  var isRepeatable = false

  var repeatable: Setting {
    var setting = self
    setting.isRepeatable = true
    return setting
  }

  var flag: String { "--" + name }
  var environmentName: String { "MILLRACE_" + fileName.uppercased() }
  var fileName: String { String(name.map { $0 == "-" ? "_" : $0 }) }

  /// The reason why a value was rejected, and a suggested fix.
  struct Rejection: Error, Equatable {
    var reason: String
    var hint: String
  }
}

/// An invalid setting, as reported to the operator.
struct SettingError: Error, Equatable, CustomStringConvertible {
  /// Where the setting was specified: `--listen`, `MILLRACE_LISTEN`, or a line of the file.
  var source: String
  var reason: String
  var hint: String
  var description: String { "\(source): \(reason). \(hint)" }
}

typealias ConfigurationPath<Value> = WritableKeyPath<Configuration, Value> & Sendable

extension Setting {
  private init<Value>(
    _ name: String, _ placeholder: String?, _ help: String,
    _ path: ConfigurationPath<Value>,
    read: @escaping @Sendable (String) throws(Rejection) -> Value,
    show: @escaping @Sendable (Value) -> JSONValue?
  ) {
    self.name = name
    self.placeholder = placeholder
    self.help = help
    self.read = { (text, configuration) throws(Rejection) in
      configuration[keyPath: path] = try read(text)
    }
    self.show = { show($0[keyPath: path]) }
  }

  /// A setting with its own parser and formatter.
  static func value<Value>(
    _ name: String, _ placeholder: String, _ help: String, _ path: ConfigurationPath<Value>,
    read: @escaping @Sendable (String) throws(Rejection) -> Value,
    show: @escaping @Sendable (Configuration) -> JSONValue?
  ) -> Setting {
    Setting(
      name: name, placeholder: placeholder, help: help,
      read: { (text, configuration) throws(Rejection) in
        configuration[keyPath: path] = try read(text)
      }, show: show)
  }

  /// The path of a file or directory.
  static func path(_ name: String, _ help: String, _ path: ConfigurationPath<String>) -> Setting {
    Setting(name, "PATH", help, path, read: nonempty, show: JSONValue.string)
  }

  static func path(_ name: String, _ help: String, _ path: ConfigurationPath<String?>) -> Setting {
    Setting(
      name, "PATH", help, path, read: { text throws(Rejection) in try nonempty(text) },
      show: { $0.map(JSONValue.string) })
  }

  private static let nonempty: @Sendable (String) throws(Rejection) -> String = {
    text throws(Rejection) in
    guard !text.isEmpty else {
      throw Rejection(reason: "the value is empty", hint: "Specify a path, or omit the setting.")
    }
    return text
  }

  static func address(
    _ name: String, _ help: String, _ path: ConfigurationPath<ListenAddress>
  ) -> Setting {
    Setting(name, "HOST:PORT", help, path, read: address, show: { .string($0.description) })
  }

  static func address(
    _ name: String, _ help: String, _ path: ConfigurationPath<ListenAddress?>
  ) -> Setting {
    Setting(
      name, "HOST:PORT", help, path, read: { text throws(Rejection) in try address(text) },
      show: { $0.map { .string($0.description) } })
  }

  private static let address: @Sendable (String) throws(Rejection) -> ListenAddress = {
    text throws(Rejection) in
    guard let address = ListenAddress(text) else {
      throw Rejection(
        reason: "\"\(text)\" is not a valid HOST:PORT address",
        hint: "Use an address such as 127.0.0.1:8420, localhost:8420 or [::1]:8420.")
    }
    return address
  }

  static func toggle(_ name: String, _ help: String, _ path: ConfigurationPath<Bool>) -> Setting {
    Setting(
      name, nil, help, path,
      read: { text throws(Rejection) in
        switch text {
        case "true", "yes", "on", "1": true
        case "false", "no", "off", "0": false
        default:
          throw Rejection(reason: "\"\(text)\" is not a boolean", hint: "Use true or false.")
        }
      }, show: JSONValue.bool)
  }

  static func count(
    _ name: String, _ help: String, _ path: ConfigurationPath<Int>, in range: ClosedRange<Int>
  ) -> Setting {
    Setting(
      name, "COUNT", help, path,
      read: { text throws(Rejection) in try number(text, in: range) },
      show: { .integer(Int64($0)) })
  }

  static func count(
    _ name: String, _ help: String, _ path: ConfigurationPath<Int?>, in range: ClosedRange<Int>
  ) -> Setting {
    Setting(
      name, "COUNT", help, path,
      read: { text throws(Rejection) in try number(text, in: range) },
      show: { $0.map { .integer(Int64($0)) } })
  }

  private static func number(_ text: String, in range: ClosedRange<Int>) throws(Rejection) -> Int {
    guard let value = Int(text), range.contains(value) else {
      throw Rejection(
        reason: "\"\(text)\" is not an integer between \(range.lowerBound) and \(range.upperBound)",
        hint: "Use a value in this range.")
    }
    return value
  }

  static func bytes(
    _ name: String, _ help: String, _ path: ConfigurationPath<Int>, in range: ClosedRange<Int>
  ) -> Setting {
    Setting(
      name, "BYTES", help, path,
      read: { text throws(Rejection) in
        guard let value = ByteCount.parse(text), range.contains(value) else {
          let least = range.lowerBound
          let minimum =
            least < 1024 ? "\(least) \(least == 1 ? "byte" : "bytes")" : ByteCount.format(least)
          throw Rejection(
            reason: "\"\(text)\" is not a valid value",
            hint: "Use a size from \(minimum) to \(ByteCount.format(range.upperBound)).")
        }
        return value
      }, show: { .string(ByteCount.format($0)) })
  }

  static func duration(
    _ name: String, _ help: String, _ path: ConfigurationPath<Duration>,
    in range: ClosedRange<Duration>
  ) -> Setting {
    Setting(
      name, "DURATION", help, path,
      read: { text throws(Rejection) in
        guard let value = DurationText.parse(text), range.contains(value) else {
          let minimum = DurationText.format(range.lowerBound)
          let maximum = DurationText.format(range.upperBound)
          throw Rejection(
            reason: "\"\(text)\" is not a valid value",
            hint: "Use a duration with a unit, from \(minimum) to \(maximum).")
        }
        return value
      }, show: { .string(DurationText.format($0)) })
  }

  /// A list whose items are separated by commas or spaces.
  static func list(
    _ name: String, _ placeholder: String, _ help: String, _ path: ConfigurationPath<[String]>,
    check: @escaping @Sendable (String) throws(Rejection) -> Void
  ) -> Setting {
    Setting(
      name, placeholder, help, path,
      read: { text throws(Rejection) in
        let items = text.split { $0 == "," || $0 == " " }.map(String.init)
        for item in items { try check(item) }
        return items
      }, show: { .array($0.map(JSONValue.string)) })
  }

  static func choice<Value: RawRepresentable<String> & CaseIterable & Sendable>(
    _ name: String, _ help: String, _ path: ConfigurationPath<Value>
  ) -> Setting {
    let names = Value.allCases.map(\.rawValue).joined(separator: "|")
    return Setting(
      name, names, help, path,
      read: { text throws(Rejection) in
        guard let value = Value(rawValue: text) else {
          throw Rejection(reason: "\"\(text)\" is not a valid value", hint: "Use one of \(names).")
        }
        return value
      }, show: { .string($0.rawValue) })
  }
}
