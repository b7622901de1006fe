// Merges and validates the settings. Flags override the environment, which overrides the file and then the defaults.
import CLI
import Wire

/// The unparsed values from one source of settings, keyed by setting name.
struct SettingLayer: Sendable {
  var texts: [String: (text: String, source: String)] = [:]

  static func flags(_ given: [(setting: String, text: String)]) -> SettingLayer {
    var layer = SettingLayer()
    for (setting, text) in given { layer.texts[setting] = (text, Setting.named(setting).flag) }
    return layer
  }

  static func environment(_ environment: [String: String]) -> SettingLayer {
    var layer = SettingLayer()
    for setting in Setting.all {
      guard let text = environment[setting.environmentName] else { continue }
      layer.texts[setting.name] = (text, setting.environmentName)
    }
    return layer
  }

  /// Returns the `MILLRACE_` variables that are not settings and are probably misspelled.
  ///
  /// Kubernetes creates MILLRACE_SERVICE_… and MILLRACE_PORT… for a service named millrace, so those are ignored.
  static func unknownVariables(_ environment: [String: String]) -> [String] {
    let known = Set(
      Setting.all.map(\.environmentName) + ["MILLRACE_CONFIG", "MILLRACE_CHECK_INVARIANTS"]
        + ClientCommands.variables)
    return environment.keys.filter {
      $0.hasPrefix("MILLRACE_") && !known.contains($0)
        && !$0.hasPrefix("MILLRACE_SERVICE_") && !$0.hasPrefix("MILLRACE_PORT")
    }.sorted()
  }

  /// Reads a configuration file such as `{"listen": "127.0.0.1:8420", "loops": 2}`.
  static func file(at path: String) throws(SettingErrors) -> SettingLayer {
    switch Environment.text(of: path) {
    case .success(let text): return try file(path, text)
    case .failure(let problem):
      throw [
        SettingError(
          source: path, reason: "cannot read the configuration file: \(problem)",
          hint: "Check the path in --config or MILLRACE_CONFIG, and the file's permissions.")
      ]
    }
  }

  static func file(_ path: String, _ text: String) throws(SettingErrors) -> SettingLayer {
    let text = String(decoding: text.utf8.dropFirst(UTF8Check.markLength(text.utf8)), as: UTF8.self)
    let sources = TextPositions(text)
    func notAnObject(_ reason: String, at position: Int = 0) -> SettingErrors {
      [
        SettingError(
          source: "\(path):\(sources[position])", reason: reason,
          hint: "The file must contain one JSON object, such as {\"listen\": \"127.0.0.1:8420\"}."
        )
      ]
    }
    let value: JSONValue
    do {
      value = try JSONValue.parse(text)
    } catch {
      throw notAnObject("invalid JSON: \(error.reason)", at: error.position)
    }
    guard case .object(let members) = value else {
      throw notAnObject("the configuration is not a JSON object")
    }
    var layer = SettingLayer()
    var errors: [SettingError] = []
    for (name, value) in members {
      let source = "\(path)\(sources.members[name].map { ":" + $0 } ?? ""), \"\(name)\""
      guard let setting = Setting.all.first(where: { $0.fileName == name }) else {
        let names = Setting.all.map(\.fileName)
        let meant = Spelling.nearest(to: name, among: names).map { "Did you mean \"\($0)\"?" }
        errors.append(
          SettingError(
            source: source, reason: "unknown setting",
            hint: meant ?? "Valid settings: \(names.joined(separator: ", "))."))
        continue
      }
      guard let valueText = setting.text(of: value) else {
        errors.append(
          SettingError(
            source: source, reason: "\(value.text()) is not a valid value",
            hint: "Use a string, an integer, a boolean or an array of strings."))
        continue
      }
      layer.texts[setting.name] = (valueText, source)
    }
    guard errors.isEmpty else { throw SettingErrors(errors) }
    return layer
  }
}

extension Setting {
  /// Converts a value from a configuration file to the text that `read` accepts, or returns nil if it has no such form.
  func text(of value: JSONValue) -> String? {
    switch value {
    case .string(let text): return text
    case .integer(let number): return String(number)
    case .bool(let flag): return String(flag)
    case .array where readsJSONArrays: return value.text()
    case .array(let items):
      var texts: [String] = []
      for item in items {
        guard case .string(let text) = item else { return nil }
        texts.append(text)
      }
      return texts.joined(separator: ",")
    case .null, .real, .object: return nil
    }
  }
}

/// Finds positions in a JSON text and formats them as "line:column", both starting at 1.
private struct TextPositions {
  private let bytes: [UInt8]
  /// The position of each field name.
  private(set) var members: [String: String] = [:]

  init(_ text: String) {
    bytes = Array(text.utf8)
    var (line, lineStart, position) = (1, 0, 0)
    while position < bytes.count {
      let start = position
      position += 1
      if bytes[start] == UInt8(ascii: "\n") { (line, lineStart) = (line + 1, position) }
      guard bytes[start] == UInt8(ascii: "\"") else { continue }
      while position < bytes.count, bytes[position] != UInt8(ascii: "\"") {
        position += bytes[position] == UInt8(ascii: "\\") ? 2 : 1
      }
      guard position < bytes.count else { return }
      position += 1
      let next = bytes[position...].first { !" \t\r\n".utf8.contains($0) }
      if next == UInt8(ascii: ":") {
        let name = String(decoding: bytes[(start + 1)..<(position - 1)], as: UTF8.self)
        members[name] = lineAndColumn(start, line, lineStart)
      }
    }
  }

  /// Returns the line and column of the byte at `position`.
  subscript(position: Int) -> String {
    let before = bytes[..<min(position, bytes.count)]
    let lineFeed = UInt8(ascii: "\n")
    return lineAndColumn(
      before.endIndex, before.count { $0 == lineFeed } + 1,
      before.lastIndex(of: lineFeed).map { $0 + 1 } ?? 0)
  }

  private func lineAndColumn(_ position: Int, _ line: Int, _ lineStart: Int) -> String {
    "\(line):\(String(decoding: bytes[lineStart..<position], as: UTF8.self).count + 1)"
  }
}

/// All errors in the settings.
struct SettingErrors: Error, Equatable, ExpressibleByArrayLiteral, CustomStringConvertible {
  var errors: [SettingError]
  init(_ errors: [SettingError]) { self.errors = errors }
  init(arrayLiteral errors: SettingError...) { self.errors = errors }
  var description: String { errors.map(\.description).joined(separator: "\n") }
}

extension Configuration {
  /// Builds the configuration. For each setting, the first layer that specifies it wins.
  /// - Throws: All errors, not only the first.
  init(layers: [SettingLayer]) throws(SettingErrors) {
    self.init()
    var errors: [SettingError] = []
    var sources: [String: String] = [:]
    for setting in Setting.all {
      guard let (text, source) = layers.lazy.compactMap({ $0.texts[setting.name] }).first else {
        continue
      }
      sources[setting.name] = source
      do {
        try setting.read(text, &self)
      } catch {
        errors.append(SettingError(source: source, reason: error.reason, hint: error.hint))
      }
    }
    if case .file(let directory?) = storeLocation {
      if sources["data"] != nil, data != directory, let source = sources["store"] {
        errors.append(
          SettingError(
            source: source,
            reason: "the directory differs from the --data directory, which is \(data)",
            hint:
              """
              A single server stores all data in one directory. Set only one of --store and --data.
              """))
      }
      data = directory
      storeLocation = .file(nil)
    }
    // After a parse error, checking combinations would only report follow-up errors.
    if errors.isEmpty {
      errors = self.errors { sources[$0] ?? "\(Setting.named($0).flag) (default)" }
    }
    guard errors.isEmpty else { throw SettingErrors(errors) }
  }

  /// The settings in the configuration file's format, one per line.
  var fileText: String {
    let lines = Setting.all.compactMap { setting in
      setting.show(self).map { "  \"\(setting.fileName)\": \($0.text())" }
    }
    return "{\n" + lines.joined(separator: ",\n") + "\n}\n"
  }
}
