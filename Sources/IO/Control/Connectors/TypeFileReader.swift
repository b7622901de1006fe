// Parses and validates one type definition. It rejects unknown fields and collects all errors.
import Glibc
import NIOCore
import Wire

struct TypeFileReader {
  /// The file's path, for error messages.
  let file: String
  let programs: ProgramSearch
  private(set) var errors: [ConnectorTypeError] = []

  private static let bytesMax = 1 << 20
  private static let fields = [
    "kind", "command", "image", "runtime", "environment", "limits", "secret_paths",
  ]
  private static let limitFields = ["memory_bytes", "processes", "open_files", "processors"]

  init(file: String, programs: ProgramSearch) {
    self.file = file
    self.programs = programs
  }

  /// Returns nil if there are errors, which are then in `errors`.
  mutating func read(name: String) -> ConnectorType? {
    if !ResourceName.isValid(name) {
      reject(
        nil, "\(name) is not a valid connector type name", "\(ResourceName.rule) Rename the file.")
    }
    guard let document = document() else { return nil }
    rejectUnknown(in: document, at: "", known: Self.fields)
    let kind = kind(document, name: name)
    let program = program(document)
    let environment = environment(document)
    let limits = limits(document)
    let secretPaths = secretPaths(document)
    guard errors.isEmpty, let kind, let program else { return nil }
    return ConnectorType(
      name: name, kind: kind, program: program, environment: environment, limits: limits,
      secretPaths: secretPaths)
  }

  // MARK: Errors

  private mutating func reject(_ field: String?, _ reason: String, _ hint: String) {
    errors.append(ConnectorTypeError(file: file, field: field, reason: reason, hint: hint))
  }

  private mutating func rejectUnknown(in object: JSONObject, at parent: String, known: [String]) {
    for name in object.names where !known.contains(name) {
      reject(
        "\(parent)\(JSONPointer(tokens: [name]))", "unknown field",
        "Valid fields: \(known.joined(separator: ", ")).")
    }
  }

  // MARK: Fields

  private mutating func document() -> JSONObject? {
    let hint = #"Write one JSON object, such as {"command": ["/opt/faker/bin/source-faker"]}."#
    let bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(file, bytesMax: Self.bytesMax)
    } catch {
      switch error {
      case .system(_, let code):
        reject(
          nil, "the file cannot be read: \(String(cString: strerror(code)))",
          "Check the file's read permissions.")
      case .tooLarge: reject(nil, "the file is too large to be a connector type definition", hint)
      }
      return nil
    }
    guard String(validating: bytes, as: UTF8.self) != nil else {
      reject(nil, "the file is not valid UTF-8", "Save it as UTF-8.")
      return nil
    }
    do throws(JSONFault) {
      let text = bytes.dropFirst(UTF8Check.markLength(bytes))
      let value = try JSONValue.parse(ByteBuffer(bytes: text))
      if case .object(let object) = value { return object }
      reject(nil, "the file does not contain a JSON object", hint)
    } catch {
      reject(nil, "the file is not valid JSON: \(error.reason) at byte \(error.position)", hint)
    }
    return nil
  }

  /// Returns the `kind` field, or infers the kind from the name's prefix.
  private mutating func kind(_ document: JSONObject, name: String) -> ConnectorType.Kind? {
    let kinds = ConnectorType.Kind.allCases
    if let value = document["kind"] {
      if let kind = value.asString.flatMap(ConnectorType.Kind.init) { return kind }
      reject("/kind", "\(value.text()) is not a valid kind", "Use \"source\" or \"destination\".")
    } else if let kind = kinds.first(where: { name.hasPrefix($0.rawValue + "-") }) {
      return kind
    } else {
      reject(
        nil, "cannot determine whether \(name) is a source or a destination",
        "Add \"kind\": \"source\" or \"kind\": \"destination\", or start the file name with "
          + "source- or destination-.")
    }
    return nil
  }

  private mutating func program(_ document: JSONObject) -> ConnectorProgram? {
    switch (document["command"], document["image"]) {
    case (let command?, nil):
      if document["runtime"] != nil {
        reject(
          "/runtime", "runtime applies only to an image, not to a command", "Remove the field.")
      }
      return self.command(command)
    case (nil, let image?):
      return self.image(image, runtime: document["runtime"] ?? "docker")
    case (nil, nil):
      reject(nil, "no program is specified", #"Set "command" or "image"."#)
    case (_?, _?):
      reject("/image", "image cannot be combined with command", "Set only one of them.")
    }
    return nil
  }

  private mutating func command(_ value: JSONValue) -> ConnectorProgram? {
    let words = value.asArray?.compactMap(\.asString) ?? []
    guard let name = words.first, Self.isWord(name), words.count == value.asArray?.count,
      words.allSatisfy(Self.isText)
    else {
      reject(
        "/command", "\(value.text()) is not a valid command",
        #"Use an array of the program and its arguments, such as ["/opt/faker/bin/source-faker"]."#)
      return nil
    }
    guard let path = path(of: name, at: "/command/0") else { return nil }
    return .command([path] + words.dropFirst())
  }

  private mutating func image(_ value: JSONValue, runtime: JSONValue) -> ConnectorProgram? {
    let image = value.asString.flatMap { Self.isWord($0) && !$0.hasPrefix("-") ? $0 : nil }
    if image == nil {
      reject(
        "/image", "\(value.text()) is not a valid image name",
        #"Use a name such as "airbyte/source-faker:7.2.1"."#)
    }
    guard let name = runtime.asString, Self.isWord(name) else {
      reject(
        "/runtime", "\(runtime.text()) is not a valid program name", #"Use "docker" or "podman"."#)
      return nil
    }
    guard let path = path(of: name, at: "/runtime"), let image else { return nil }
    return .image(image, runtime: path)
  }

  private mutating func path(of name: String, at field: String) -> String? {
    switch programs.find(name) {
    case .program(let path): return path
    case .nothing(let reason):
      reject(
        field, reason, "Install the program, or specify the path of one that this user can execute."
      )
      return nil
    }
  }

  /// Whether `text` can be an argument or an environment value, neither of which can contain NUL.
  private static func isText(_ text: String) -> Bool { !text.utf8.contains(0) }
  private static func isWord(_ text: String) -> Bool { !text.isEmpty && isText(text) }

  private mutating func environment(_ document: JSONObject) -> [(name: String, value: String)] {
    guard let value = document["environment"] else { return [] }
    let example = #"such as {"DO_NOT_TRACK": "true"}."#
    guard case .object(let variables) = value else {
      reject(
        "/environment", "the value is not an object",
        "Use an object of variable names and string values, \(example)")
      return []
    }
    return variables.compactMap { name, value in
      if let text = value.asString, Self.isText(text), Self.isWord(name), !name.contains("=") {
        return (name, text)
      }
      reject(
        "/environment\(JSONPointer(tokens: [name]))",
        "the variable name is invalid or its value is not a valid string",
        "Use a name and a string value, \(example)")
      return nil
    }
  }

  private mutating func limits(_ document: JSONObject) -> ProcessLimits {
    var limits = ProcessLimits()
    guard let value = document["limits"] else { return limits }
    guard case .object(let fields) = value else {
      reject(
        "/limits", "the value is not an object",
        #"Use an object such as {"memory_bytes": "2000000000"}."#)
      return limits
    }
    rejectUnknown(in: fields, at: "/limits", known: Self.limitFields)
    limits.memoryBytes = limit(
      fields, "memory_bytes", #"a number of bytes as a string, such as "2000000000""#
    ) { $0.asString.flatMap(Self.decimal) }
    limits.processes = limit(fields, "processes", "a positive integer", Self.count)
    limits.openFiles = limit(fields, "open_files", "a positive integer", Self.count)
    limits.processors = limit(fields, "processors", "a positive number, such as 1.5") {
      $0.asReal.flatMap { $0 > 0 ? $0 : nil }
    }
    return limits
  }

  private mutating func limit<Value>(
    _ fields: JSONObject, _ name: String, _ wanted: String, _ read: (JSONValue) -> Value?
  ) -> Value? {
    guard let value = fields[name] else { return nil }
    if let limit = read(value) { return limit }
    reject("/limits/\(name)", "\(value.text()) is not a valid limit", "Use \(wanted).")
    return nil
  }

  private static func count(_ value: JSONValue) -> Int? {
    value.asInteger.flatMap { 1...Int64(Int32.max) ~= $0 ? Int($0) : nil }
  }

  private static func decimal(_ text: String) -> Int? {
    let isDecimal = text.utf8.allSatisfy { UInt8(ascii: "0")...UInt8(ascii: "9") ~= $0 }
    return isDecimal ? Int(text).flatMap { $0 > 0 ? $0 : nil } : nil
  }

  private mutating func secretPaths(_ document: JSONObject) -> [JSONPointer] {
    guard let value = document["secret_paths"] else { return [] }
    let hint =
      #"Use JSON pointers in which * matches any field, such as ["/credentials/*/token"]."#
    guard case .array(let elements) = value else {
      reject("/secret_paths", "the value is not an array", hint)
      return []
    }
    return elements.enumerated().compactMap { index, element in
      if let path = element.asString.flatMap({ JSONPointer($0) }) { return path }
      reject("/secret_paths/\(index)", "\(element.text()) is not a valid JSON pointer", hint)
      return nil
    }
  }
}
