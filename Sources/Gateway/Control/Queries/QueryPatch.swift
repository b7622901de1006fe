// Applies the body of a PATCH request to the settings of a query or view.
import IO
import Wire

struct QueryPatch {
  /// The fields that can change while the state is kept.
  private static let adjustable = ["lateness", "idle", "keep", "refresh", "dead_letter"]

  private let body: JSONObject
  private let kind: ContinuousQuery.Kind

  init(_ body: JSONValue?, kind: ContinuousQuery.Kind) throws(Problem) {
    guard let members = body?.asObject else {
      throw JSONFields.wrongType("", "an object with the fields to change")
    }
    (self.body, self.kind) = (members, kind)
  }

  /// Changes the newest statement. The dead-letter stream is shared with the current one.
  func adjust(_ stored: StoredSettings) throws(Problem) -> StoredSettings {
    let newest = stored.replacement?.settings ?? stored.current
    let changed = try apply(to: newest)
    if let field = changed.differences(from: newest.document).first(where: {
      !Self.adjustable.contains($0)
    }) {
      throw JSONFields.badValue(
        "/" + field,
        kind == .view
          ? "A change of this field needs a new state. Add ?rebuild=true to build it."
          : "Only lateness, idle and dead_letter can be changed. Create another query.")
    }
    guard
      (changed.definition.refreshMilliseconds == nil)
        == (newest.definition.refreshMilliseconds == nil)
    else {
      throw JSONFields.badValue(
        "/refresh",
        "Adding or removing this field needs a new state. Add ?rebuild=true to build it.")
    }
    var result = stored
    result.replacement?.settings = changed.continuing(newest)
    result.current = try apply(
      stored.replacement == nil ? nil : ["dead_letter"], to: stored.current
    ).continuing(stored.current)
    return result
  }

  /// Returns the settings of the statement to build.
  func replacement(of stored: StoredSettings, at revision: Revision) throws(Problem)
    -> QuerySettings
  {
    try apply(to: stored.current).replacing(stored.current, at: revision)
  }

  /// Returns the settings with `next` pending, or with nothing pending if it equals the current statement.
  func building(
    _ next: QuerySettings, _ plan: ContinuousPlan, for view: ContinuousQuery,
    _ stored: StoredSettings
  ) throws(Problem) -> StoredSettings {
    var result = StoredSettings(
      try apply(["dead_letter"], to: stored.current).continuing(stored.current))
    guard next.adopting(plan).document != result.current.document else { return result }
    result.replacement = (next.adopting(plan), view.currentInputs.count)
    return result
  }

  /// Describes a use of a removed column by another statement, in which it would become NULL.
  static func describeUse(of removed: Set<String>, in view: ContinuousQuery, _ engine: Engine)
    -> String?
  {
    guard let stream = engine.output(of: view) else { return nil }
    var texts = engine.queries(using: stream).map {
      ($0.resourceKind, $0.spec.settings["sql"]?.asString ?? "")
    }
    for connector in engine.connectors(that: .read, stream) {
      for name in ["where", "select", "primary_key"] {
        guard let value = connector.spec.settings["sink"]?[name] else { continue }
        texts.append((.connector, "\(name) \(value.asString ?? value.text())"))
      }
    }
    for (kind, text) in texts {
      let words = text.split { !$0.isLetter && !$0.isNumber && $0 != "_" }
      for (previous, word) in zip(words, words.dropFirst())
      where removed.contains(String(word)) && previous.lowercased() != "as" {
        return "The new statement lacks the column \(word), which a \(kind.rawValue) over this "
          + "view mentions."
      }
    }
    return nil
  }

  /// Each field replaces the old one as a whole. A null restores the default, except that it turns `idle` off.
  private func apply(_ names: [String]? = nil, to settings: QuerySettings) throws(Problem)
    -> QuerySettings
  {
    var members = settings.document.asObject ?? [:]
    if names == nil, let sql = body["sql"]?.asString {
      // Views are listed in `tables` automatically, so they also leave it automatically.
      let words = Set(
        sql.split { !$0.isLetter && !$0.isNumber && !"_.-~".contains($0) }.map(String.init))
      members["tables"] = .array(
        settings.definition.tables.filter(words.contains).map(JSONValue.string))
      if !words.contains(where: { $0.lowercased() == "limit" }) { members["per"] = .none }
    }
    for (name, value) in body where names?.contains(name) ?? true { members[name] = value }
    let changed = try QuerySettings(parsing: .object(members), kind: kind)
    try changed.requireLateness(in: .object(members))
    return changed
  }
}
