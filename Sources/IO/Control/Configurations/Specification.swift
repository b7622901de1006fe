// Uses a connector's specification to find, mask and restore the secrets in its configuration.
import Wire

package struct Specification: Sendable {
  /// The `spec` field of the connector's SPEC message.
  package let document: JSONValue
  private let secretPaths: [JSONPointer]

  /// Inside a secret that is a JSON document, shorter values are ignored because they would match ordinary log text.
  private static let innerBytesMin = 8

  /// The text that is shown instead of a secret. In a request, it means "keep the existing secret".
  package static let mask = "****"

  package init(type: ConnectorType, spec: JSONValue) {
    document = spec
    secretPaths = type.secretPaths
  }

  /// A masked secret has no existing value to keep.
  package struct MissingSecret: Error, Equatable, Sendable {
    /// The location of the secret in the configuration.
    package var pointer: JSONPointer
  }

  /// Whether the destination creates columns for fields that the schema does not list.
  var findsColumns: Bool { document["finds_columns"]?.asBool == true }
  /// Whether the destination supports the protocol extensions of the included ones.
  var keepsTables: Bool { document["keeps_tables"]?.asBool == true }
  /// Whether the source needs the previous row of a table to complete an update.
  var omitsUnchanged: Bool { document["omits_unchanged"]?.asBool == true }
  /// Whether the source wants to know which of its states are durable.
  var readsConfirmations: Bool { document["reads_confirmations"]?.asBool == true }
  /// Whether the source has the command `release`.
  var releases: Bool { document["releases"]?.asBool == true }
  /// Whether the source marks its snapshots and declares its columns, as the included database sources do.
  var marksSnapshots: Bool { document["marks_snapshots"]?.asBool == true }
  /// Whether the source sends every existing row again after a reset.
  var resendsRows: Bool { document["resends_rows"]?.asBool == true }

  /// Returns the reason why a destination cannot write in this mode. Some would silently use another one.
  func rejection(of mode: SinkPlan.Mode) -> String? {
    let supported = document["supported_destination_sync_modes"]?.asTexts ?? []
    guard !supported.isEmpty, !supported.contains(mode.rawValue) else { return nil }
    return "does not support the mode \(mode.rawValue). Use \(supported.joined(separator: " or "))."
  }

  /// Returns the configuration with every secret replaced by `"****"`.
  package func masked(_ config: JSONValue) -> JSONValue { masked(config, map(of: config)) }

  /// Returns `config` with each masked secret replaced by its value in `old`.
  ///
  /// Array elements that were reordered but are otherwise unchanged keep their secrets.
  /// - Throws: `MissingSecret` if `old` has no such secret, or if changes to an array make the match ambiguous.
  package func unmasked(
    _ config: JSONValue, keeping old: JSONValue?
  ) throws(MissingSecret) -> JSONValue {
    let old = old.map { Kept(value: $0, masked: masked($0, map(of: config))) }
    return try restored(config, map(of: config), old, at: JSONPointer())
  }

  /// Returns every string and number in the configuration's secrets, in no particular order. If a secret is itself a
  /// JSON document, such as a service account key, the values inside it are included.
  package func secrets(in config: JSONValue) -> [String] {
    var found: Set<String> = []
    collect(config, map(of: config), into: &found)
    return Array(found)
  }

  /// Locates the secrets. Airbyte's declarative connector embeds its specification in the configuration.
  /// - SeeAlso: airbyte-cdk, `airbyte_cdk/cli/source_declarative_manifest`
  private func map(of config: JSONValue) -> SecretMap {
    var schemas: [SchemaNode] = []
    if let schema = document["connectionSpecification"] {
      let root = SchemaRoot(kind: .specification, document: schema)
      schemas.append(SchemaNode(schema, in: root))
    }
    if let manifest = config["__injected_declarative_manifest"] {
      let root = SchemaRoot(kind: .manifest, document: manifest)
      let spec = manifest["spec"].flatMap { SchemaNode($0, in: root).target }
      if let schema = spec?.schema["connection_specification"] {
        schemas.append(SchemaNode(schema, in: root))
      }
    }
    return SecretMap(schemas: schemas, paths: secretPaths.map { $0.tokens[...] })
  }

  // MARK: Traversal

  private func masked(_ value: JSONValue, _ map: SecretMap) -> JSONValue {
    if map.isSecret { return value.isNull ? value : .string(Self.mask) }
    switch value {
    case .object(let members):
      return .object(JSONObject(members.map { ($0, masked($1, map.member($0))) }))
    case .array(let elements):
      return .array(elements.enumerated().map { masked($1, map.element($0)) })
    default:
      return value
    }
  }

  /// A value of the previous configuration, together with its masked form.
  private struct Kept {
    let value: JSONValue
    let masked: JSONValue

    subscript(name: String) -> Kept? {
      guard let value = value[name] else { return nil }
      // If the parent was masked as a whole, so were its fields.
      return Kept(value: value, masked: masked[name] ?? .string(Specification.mask))
    }

    /// Returns the previous element that corresponds to `elements[index]`.
    func origin(of elements: [JSONValue], at index: Int) -> Kept? {
      guard let old = value.asArray, case .array(let shown) = masked else { return nil }
      func kept(_ position: Int) -> Kept { Kept(value: old[position], masked: shown[position]) }
      if shown.indices.contains(index), shown[index] == elements[index] { return kept(index) }
      if let position = shown.firstIndex(of: elements[index]) { return kept(position) }
      return old.count == elements.count ? kept(index) : nil
    }
  }

  private func restored(
    _ value: JSONValue, _ map: SecretMap, _ old: Kept?, at pointer: JSONPointer
  ) throws(MissingSecret) -> JSONValue {
    switch value {
    case .string(Self.mask) where map.isSecret:
      guard let old, !old.value.isNull else { throw MissingSecret(pointer: pointer) }
      return old.value
    case .object(var members):
      for (name, member) in members {
        members[name] = try restored(
          member, map.member(name), old?[name], at: pointer.appending(name))
      }
      return .object(members)
    case .array(var elements):
      for index in elements.indices {
        let origin = old?.origin(of: elements, at: index)
        elements[index] = try restored(
          elements[index], map.element(index), origin, at: pointer.appending(index))
      }
      return .array(elements)
    default:
      return value
    }
  }

  private func collect(_ value: JSONValue, _ map: SecretMap, into found: inout Set<String>) {
    switch value {
    case .object(let members):
      for (name, member) in members { collect(member, map.member(name), into: &found) }
    case .array(let elements):
      for (index, element) in elements.enumerated() {
        collect(element, map.element(index), into: &found)
      }
    case .string(let text) where map.isSecret && !text.isEmpty:
      found.insert(text)
      guard let first = text.utf8.first, "{[".utf8.contains(first),
        let document = try? JSONValue.parse(text)
      else { return }
      var inner: Set<String> = []
      collect(document, map, into: &inner)
      found.formUnion(inner.filter { $0.utf8.count >= Self.innerBytesMin })
    case .integer, .real:
      if map.isSecret { found.insert(value.text()) }
    default:
      break
    }
  }
}
