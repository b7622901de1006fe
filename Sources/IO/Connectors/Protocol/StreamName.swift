// Identifies a stream in the Airbyte protocol, as opposed to a Millrace stream.
import Wire

/// A name with an optional namespace.
package struct StreamName: Hashable, Sendable {
  var namespace: String?
  var name: String

  /// Parses a stream descriptor such as `{"name":"users","namespace":null}`.
  init?(_ descriptor: JSONValue?) {
    guard let name = descriptor?["name"]?.asString else { return nil }
    self.init(namespace: descriptor?["namespace"]?.asString, name: name)
  }

  init(namespace: String?, name: String) {
    self.namespace = namespace
    self.name = name
  }
}

extension StreamName: CustomStringConvertible {
  package var description: String { namespace.map { "\($0).\(name)" } ?? name }
}
