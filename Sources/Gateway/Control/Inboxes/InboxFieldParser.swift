// Parses the building blocks of inbox settings: sources, conditions, templates and lists.
import Wire

extension JSONFields {
  static let sourceFields = ["header", "parameter", "pointer"]
  private static let textBytesMax = 256
  private static let alternativesMax = 8
  private static let namesMax = 32
  /// These carry credentials, which readers of the stream must not get.
  private static let secretHeaders = [
    "authorization", "proxy-authorization", "cookie", "x-gitlab-token",
  ]

  func invalid(_ name: String, _ reason: String) -> Problem {
    Self.badValue(Self.pointer(pointer, name), reason)
  }

  func shortText(_ name: String) throws(Problem) -> String? {
    guard let text = try text(name) else { return nil }
    guard text.utf8.count <= Self.textBytesMax else {
      throw invalid(name, "the limit is \(Self.textBytesMax) bytes.")
    }
    return text
  }

  func jsonPointer(_ name: String) throws(Problem) -> JSONPointer? {
    guard let text = try shortText(name) else { return nil }
    guard let pointer = JSONPointer(text) else {
      throw invalid(name, "the value must be a JSON pointer (RFC 6901) such as /user/id.")
    }
    return pointer
  }

  /// Parses one object or an array of objects. Returns an empty array if the field is absent.
  func oneOrMore<Item>(
    _ name: String, known: [String], _ parse: (JSONFields) throws(Problem) -> Item
  ) throws(Problem) -> [Item] {
    guard let value = self[name] else { return [] }
    let pointer = Self.pointer(pointer, name)
    guard let elements = value.asArray else {
      return [try parse(JSONFields(value, at: pointer, known: known))]
    }
    guard elements.count <= Self.alternativesMax else {
      throw invalid(name, "the array can have at most \(Self.alternativesMax) elements.")
    }
    return try elements.enumerated().map { index, element throws(Problem) in
      try parse(JSONFields(element, at: "\(pointer)/\(index)", known: known))
    }
  }

  func nameList(_ name: String) throws(Problem) -> [String] {
    guard let value = self[name] else { return [] }
    guard let texts = value.asTexts, texts.count <= Self.namesMax else {
      throw Self.wrongType(
        Self.pointer(pointer, name), "an array of at most \(Self.namesMax) names")
    }
    return texts
  }

  func headerNames(_ name: String) throws(Problem) -> [String] {
    try nameList(name).enumerated().map { index, text throws(Problem) in
      try Self.headerName(text, at: "\(Self.pointer(pointer, name))/\(index)", isStored: true)
    }
  }

  static func headerName(_ text: String, at pointer: String, isStored: Bool) throws(Problem)
    -> String
  {
    guard (1...textBytesMax).contains(text.utf8.count), text.utf8.allSatisfy(\.isHTTPToken) else {
      throw badValue(
        pointer, "the value must be an HTTP header name of at most \(textBytesMax) bytes.")
    }
    let name = text.lowercased()
    guard !isStored || !secretHeaders.contains(name) else {
      throw badValue(pointer, "\(name) carries a credential and cannot be stored.")
    }
    return name
  }

  /// Returns the source that this object names.
  func fieldSource(isStored: Bool = true) throws(Problem) -> FieldSource {
    switch (try text("header"), try shortText("parameter"), try jsonPointer("pointer")) {
    case (let name?, nil, nil):
      return .header(try Self.headerName(name, at: pointer + "/header", isStored: isStored))
    case (nil, let name?, nil) where !name.isEmpty: return .parameter(name)
    case (nil, nil, let pointer?): return .pointer(pointer)
    default: throw Self.badValue(pointer, "give exactly one of header, parameter and pointer.")
    }
  }

  func fieldSources(_ name: String, isStored: Bool = true) throws(Problem) -> [FieldSource] {
    try oneOrMore(name, known: Self.sourceFields) { fields throws(Problem) in
      try fields.fieldSource(isStored: isStored)
    }
  }

  /// Parses the field `when`.
  func fieldConditions() throws(Problem) -> [FieldCondition] {
    try oneOrMore("when", known: Self.sourceFields + ["equals", "contains", "present"]) {
      fields throws(Problem) in
      let source = try fields.fieldSource()
      let (equals, contains) = (try fields.shortText("equals"), try fields.shortText("contains"))
      switch (equals, contains, try fields.flag("present")) {
      case (let text?, nil, nil): return FieldCondition(source, .equals(text))
      case (nil, let text?, nil): return FieldCondition(source, .contains(text))
      case (nil, nil, let flag): return FieldCondition(source, .isPresent(flag ?? true))
      default:
        throw Self.badValue(fields.pointer, "give at most one of equals, contains and present.")
      }
    }
  }

  /// Parses `text`, which is from the field `name`.
  /// - Parameter extras: The placeholders that are allowed besides the sources.
  func template(_ text: String, in name: String, extras: [String]) throws(Problem) -> [TemplatePart]
  {
    let allowed = extras + ["header:NAME", "parameter:NAME", "pointer:/PATH"]
    let unknown = invalid(
      name, "braces must enclose one of these placeholders: \(allowed.joined(separator: ", ")).")
    let simple: [String: TemplatePart] = [
      "body": .body, "timestamp": .timestamp, "url": .url, "form": .form,
    ]
    var (parts, rest) = ([TemplatePart](), text[...])
    while !rest.isEmpty {
      let literal = rest.prefix { $0 != "{" && $0 != "}" }
      if !literal.isEmpty {
        parts.append(.text(String(literal)))
        rest = rest[literal.endIndex...]
        continue
      }
      guard rest.first == "{", let end = rest.firstIndex(of: "}") else { throw unknown }
      let inner = String(rest[..<end].dropFirst())
      rest = rest[end...].dropFirst()
      let argument = String(inner.drop { $0 != ":" }.dropFirst())
      switch (inner.prefix { $0 != ":" }, argument.isEmpty ? nil : JSONPointer(argument)) {
      case ("header", _):
        let header = try Self.headerName(argument, at: Self.pointer(pointer, name), isStored: true)
        parts.append(.field(.header(header)))
      case ("parameter", _) where !argument.isEmpty: parts.append(.field(.parameter(argument)))
      case ("pointer", let path?): parts.append(.field(.pointer(path)))
      case ("hmac", let path?) where extras.contains("hmac:/PATH"): parts.append(.hmac(path))
      default:
        guard extras.contains(inner), let part = simple[inner] else { throw unknown }
        parts.append(part)
      }
    }
    return parts
  }
}
