// Finds the secret values of a configuration by following its JSON Schema and the operator's `secret_paths`.
import Wire

/// A document that contains schemas, against which their references are resolved.
struct SchemaRoot {
  enum Kind: Hashable { case specification, manifest }
  let kind: Kind
  let document: JSONValue
}

/// A schema and the document that contains it.
struct SchemaNode {
  let schema: JSONValue
  let root: SchemaRoot

  init(_ schema: JSONValue, in root: SchemaRoot) {
    self.schema = schema
    self.root = root
  }

  func with(_ schema: JSONValue) -> SchemaNode { SchemaNode(schema, in: root) }

  var reference: String? { schema["$ref"]?.asString }

  /// The schema that `$ref` points to, or this schema if it has no reference. Nil if the reference cannot be resolved.
  var target: SchemaNode? {
    guard let reference else { return self }
    guard reference.hasPrefix("#"), let pointer = JSONPointer(String(reference.dropFirst())) else {
      return nil
    }
    var value = root.document
    for token in pointer.tokens {
      guard let next = value[token] ?? Int(token).flatMap({ value[$0] }) else { return nil }
      value = next
    }
    return with(value)
  }
}

/// Describes one location in a configuration. A value is secret if any alternative of its schema marks it as secret.
struct SecretMap {
  let isSecret: Bool
  /// Every schema that can apply to the value, including subschemas.
  private let schemas: [SchemaNode]
  /// The remaining segments of the `secret_paths` that match so far.
  private let paths: [ArraySlice<String>]

  init(schemas: [SchemaNode], paths: [ArraySlice<String>]) {
    var expansion = Expansion()
    for schema in schemas { expansion.add(schema) }
    self.schemas = expansion.schemas
    self.paths = paths
    isSecret = expansion.holdsSecret || paths.contains(where: \.isEmpty)
  }

  /// Everything inside a secret is also secret.
  private init(below secret: SecretMap) {
    isSecret = true
    schemas = []
    paths = []
  }

  func member(_ name: String) -> SecretMap {
    guard !isSecret else { return SecretMap(below: self) }
    var found: [SchemaNode] = []
    for node in schemas {
      if let schema = node.schema["properties"]?[name] {
        found.append(node.with(schema))
      } else if let schema = node.schema["additionalProperties"] {
        found.append(node.with(schema))
      }
      // Patterns are not evaluated, so each one is assumed to match.
      for (_, schema) in node.schema["patternProperties"]?.asObject ?? [:] {
        found.append(node.with(schema))
      }
    }
    return SecretMap(schemas: found, paths: paths(to: name))
  }

  func element(_ index: Int) -> SecretMap {
    guard !isSecret else { return SecretMap(below: self) }
    var found: [SchemaNode] = []
    for node in schemas {
      for word in ["items", "prefixItems", "additionalItems", "contains"] {
        guard let schema = node.schema[word] else { continue }
        found += (schema.asArray ?? [schema]).map(node.with)
      }
    }
    return SecretMap(schemas: found, paths: paths(to: String(index)))
  }

  private func paths(to token: String) -> [ArraySlice<String>] {
    paths.compactMap { $0.first == token || $0.first == "*" ? $0.dropFirst() : nil }
  }

  /// Collects a schema with its alternatives, subschemas and references.
  private struct Expansion {
    var schemas: [SchemaNode] = []
    var holdsSecret = false
    /// The references that were already followed, because schemas can be recursive.
    private var references: Set<Reference> = []
    private struct Reference: Hashable {
      let root: SchemaRoot.Kind
      let text: String
    }

    mutating func add(_ node: SchemaNode) {
      guard case .object(let schema) = node.schema else { return }
      schemas.append(node)
      if let mark = schema["airbyte_secret"], mark != false, !mark.isNull { holdsSecret = true }
      for word in ["oneOf", "anyOf", "allOf"] {
        for part in schema[word]?.asArray ?? [] { add(node.with(part)) }
      }
      for word in ["if", "then", "else"] {
        if let part = schema[word] { add(node.with(part)) }
      }
      guard let text = node.reference,
        references.insert(Reference(root: node.root.kind, text: text)).inserted
      else { return }
      if let target = node.target {
        add(target)
      } else {
        // Treat an unresolvable reference as secret, to be safe.
        holdsSecret = true
      }
    }
  }
}
