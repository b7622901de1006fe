// The fields `where` and `select` of subscriptions and sinks, in requests and in JSON documents.
import Wire

/// `.set(nil)` removes an expression.
package struct FilterFields: Sendable, Equatable {
  package var condition: Field<String?> = .absent
  package var projection: Field<String?> = .absent
  package init() {}

  package func patch(_ filter: inout FilterSpec?) {
    var (newCondition, newProjection) = (filter?.condition, filter?.projection)
    condition.patch(&newCondition)
    projection.patch(&newProjection)
    filter = FilterSpec(condition: newCondition, projection: newProjection)
  }

  /// Returns the names of the fields that are present and differ from `filter`.
  package func differences(from filter: FilterSpec?) -> [String] {
    var different = FieldDifferences()
    different.compare(condition, with: filter?.condition, "where")
    different.compare(projection, with: filter?.projection, "select")
    return different.names
  }
}

extension FilterSpec {
  /// The member of a catalog entry which says that its filter has PostgreSQL's meaning. During an upgrade, nodes of
  /// the previous release write entries without it.
  package static let dialectMember = "dialect"

  /// Reads the members that `write` adds. Returns nil if the document has neither.
  package init?(in document: JSONValue) {
    self.init(condition: document["where"]?.asString, projection: document["select"]?.asString)
  }

  /// Adds a member for each expression that is set.
  package func write(into document: inout JSONObject) {
    if let condition { document["where"] = .string(condition) }
    if let projection { document["select"] = .string(projection) }
  }
}
