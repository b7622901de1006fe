// Parses the JWT settings whose items can contain commas: `jwt-scope-map` and `jwt-issuers`.
import Wire

extension Setting {
  static let jwtScopeMap = Setting(
    name: "jwt-scope-map", placeholder: "VALUE=SCOPE,…",
    help: """
      Map claim values, such as role names, to Millrace scopes. For example, ops=admin grants the \
      scope `admin` to a JWT whose scope claim contains `ops`. Use a JSON array if a value \
      contains commas.
      """,
    read: { text, configuration throws(Rejection) in
      configuration.signed.scopeMap = try scopeMappings(in: text)
    },
    show: { .array($0.signed.scopeMap.map(JSONValue.string)) }, readsJSONArrays: true)

  static let jwtIssuers = Setting(
    name: "jwt-issuers", placeholder: "JSON",
    help: """
      More JWT issuers, as an array of objects with the fields issuer, audience, keys, keys_url, \
      secret, scope_claims, scope_map, leeway and accept_id_tokens.
      """,
    read: { text, configuration throws(Rejection) in
      configuration.signed.additionalIssuers = try issuers(in: text)
    },
    show: { configuration in
      let entries = configuration.signed.additionalIssuers
      return entries.isEmpty ? nil : .array(entries.map(document))
    }, readsJSONArrays: true)

  // MARK: Scope map

  private static func scopeMappings(in text: String) throws(Rejection) -> [String] {
    var mappings: [String] = []
    if let elements = (try? JSONValue.parse(text))?.asArray {
      for element in elements {
        // An element is one mapping, unless it is itself a plain list such as "a=admin,b=admin".
        let mapping = element.asString ?? element.text()
        let items = mapping.split { $0 == "," || $0 == " " }.map(String.init)
        let isList = items.allSatisfy { item in
          item.count { $0 == "=" } == 1 && SignedTokenSettings.meaning(item) != nil
        }
        mappings += isList ? items : [mapping]
      }
    } else {
      mappings = text.split(separator: ",").flatMap(splitAtSpaces)
    }
    if let invalid = mappings.first(where: { SignedTokenSettings.meaning($0) == nil }) {
      throw Rejection(
        reason: "\"\(invalid)\" is not a valid VALUE=SCOPE mapping",
        hint: """
          Use a mapping such as ops=admin or clerk=streams:read:*. Leave the scope empty to make a \
          value grant nothing. If a value contains commas, use a JSON array such as \
          ["Sales, EMEA=admin"].
          """)
    }
    return mappings
  }

  /// Splits at the spaces that follow a scope, and keeps those inside a value: `Data Team=admin ops=admin`.
  private static func splitAtSpaces(_ text: Substring) -> [String] {
    var mappings: [String] = []
    var current = ""
    for character in text {
      if character != " " || !(current.isEmpty || current.contains("=")) {
        current.append(character)
      } else if !current.isEmpty {
        mappings.append(current)
        current = ""
      }
    }
    return current.isEmpty ? mappings : mappings + [current]
  }

  // MARK: Issuers

  /// Each issuer with a key set URL has its own threads.
  private static let issuersMax = 32

  /// The name of a `jwt-…` setting in an entry of `jwt-issuers`.
  private var issuerField: String { String(fileName.dropFirst("jwt_".count)) }

  private static func issuers(in text: String) throws(Rejection) -> [SignedTokenSettings] {
    let example =
      #"Use a value such as [{"issuer":"https://id.example.org","audience":"streams"}]."#
    guard let entries = (try? JSONValue.parse(text))?.asArray else {
      throw Rejection(reason: "the value is not a JSON array", hint: example)
    }
    guard entries.count <= issuersMax else {
      throw Rejection(
        reason: "the array has \(entries.count) issuers, and the limit is \(issuersMax)",
        hint: "Remove some issuers.")
    }
    var issuers: [SignedTokenSettings] = []
    for (index, entry) in entries.enumerated() {
      guard let fields = entry.asObject, fields["issuer"] != nil else {
        throw Rejection(
          reason: "entry \(index + 1) is not an object with the field issuer", hint: example)
      }
      var parsed = Configuration()
      for (name, value) in fields {
        do throws(Rejection) {
          try readIssuerField(name, value, into: &parsed)
        } catch {
          throw Rejection(
            reason: "entry \(index + 1), \"\(name)\": \(error.reason)", hint: error.hint)
        }
      }
      issuers.append(parsed.signed)
    }
    return issuers
  }

  private static func readIssuerField(
    _ name: String, _ value: JSONValue, into configuration: inout Configuration
  ) throws(Rejection) {
    guard let setting = jwtIssuerSettings.first(where: { $0.issuerField == name }) else {
      let names = jwtIssuerSettings.map(\.issuerField).joined(separator: ", ")
      throw Rejection(reason: "unknown field", hint: "Valid fields: \(names).")
    }
    guard let text = setting.text(of: value) else {
      throw Rejection(
        reason: "\(value.text()) is not a valid value",
        hint: "Use a string or an array of strings.")
    }
    try setting.read(text, &configuration)
  }

  private static func document(of issuer: SignedTokenSettings) -> JSONValue {
    var configuration = Configuration()
    configuration.signed = issuer
    let fields = jwtIssuerSettings.compactMap { setting in
      setting.show(configuration).map { (setting.issuerField, $0) }
    }
    return .object(JSONObject(fields))
  }
}
