// Holds the fields of a connector request. PUT creates or compares with them, and PATCH applies them.
import Engine
import Wire

package struct ConnectorFields: Sendable {
  package var type: Field<String> = .absent
  /// The configuration for PUT, or a merge patch for PATCH. A secret that is "****" keeps its value.
  package var config: Field<JSONValue> = .absent
  package var schedule: Field<Schedule> = .absent
  /// Applies only to sources.
  package var streams: Field<[SourceStream]> = .absent
  /// This field and the following ones apply only to sinks.
  package var stream: Field<String> = .absent
  package var mode: Field<SinkPlan.Mode> = .absent
  package var target: Field<String> = .absent
  package var namespace: Field<String?> = .absent
  package var primaryKey: Field<[[String]]> = .absent
  package var schema: Field<JSONValue> = .absent
  package var filter = FilterFields()
  package var keepsUnmatched: Field<Bool> = .absent
  package var deadLetter: Field<String?> = .absent
  /// Applies only to a new connector.
  package var createdBy: String?
  package init() {}
}

extension Field {
  var value: Value? { if case .set(let value) = self { value } else { nil } }
}

extension ConnectorFields {
  /// Defaults to an empty object, because many types need no configuration.
  var configDocument: JSONValue { config.value ?? .object(JSONObject()) }

  /// Returns the streams or sink plan of a new connector.
  func work(of kind: ConnectorType.Kind) throws(CatalogError) -> ConnectorSettings.Work {
    try rejectInapplicable(kind)
    switch kind {
    case .source:
      guard case .set(let streams) = streams else { throw .missing(field: "streams") }
      return .source(streams)
    case .destination:
      guard case .set(let stream) = stream else { throw .missing(field: "stream") }
      var plan = SinkPlan(stream: stream)
      try patch(&plan)
      return .sink(plan)
    }
  }

  /// Returns `work` with these fields applied.
  func patched(
    _ work: ConnectorSettings.Work
  ) throws(CatalogError) -> ConnectorSettings.Work {
    switch work {
    case .source(var now):
      try rejectInapplicable(.source)
      streams.patch(&now)
      return .source(now)
    case .sink(var plan):
      try rejectInapplicable(.destination)
      try patch(&plan)
      return .sink(plan)
    }
  }

  private func patch(_ plan: inout SinkPlan) throws(CatalogError) {
    stream.patch(&plan.stream)
    // The target defaults to the stream's name.
    if case .set(let name) = target { plan.name = name }
    mode.patch(&plan.mode)
    namespace.patch(&plan.namespace)
    primaryKey.patch(&plan.primaryKey)
    schema.patch(&plan.schema)
    filter.patch(&plan.filter)
    keepsUnmatched.patch(&plan.keepsUnmatched)
    deadLetter.patch(&plan.deadLetter)
    if plan.deadLetter == plan.stream {
      throw .invalid(
        field: "dead_letter.stream", reason: "the destination would read its own dead letters.")
    }
    if plan.mode == .appendDedup, plan.primaryKey.isEmpty { throw .missing(field: "primary_key") }
  }

  private func rejectInapplicable(_ kind: ConnectorType.Kind) throws(CatalogError) {
    let foreign: [(String, Bool)] =
      switch kind {
      case .source:
        [
          ("stream", stream != .absent), ("mode", mode != .absent), ("target", target != .absent),
          ("namespace", namespace != .absent), ("primary_key", primaryKey != .absent),
          ("schema", schema != .absent), ("where", filter.condition != .absent),
          ("select", filter.projection != .absent), ("dead_letter", deadLetter != .absent),
          ("keep_unmatched", keepsUnmatched != .absent),
        ]
      case .destination: [("streams", streams != .absent)]
      }
    guard let (field, _) = foreign.first(where: \.1) else { return }
    throw .invalid(
      field: field,
      reason: kind == .source
        ? "this field applies only to destinations. Configure a source in streams."
        : "this field applies only to sources. A destination reads one stream.")
  }

  /// Returns the names of the present fields that differ from `settings`. The configuration is not compared.
  func differences(from settings: ConnectorSettings) -> [String] {
    var different = FieldDifferences()
    different.compare(type, with: settings.type, "type")
    different.compare(schedule, with: settings.schedule, "schedule")
    switch settings.work {
    case .source(let now): different.compare(streams, with: now, "streams")
    case .sink(let plan):
      different.compare(stream, with: plan.stream, "stream")
      different.compare(mode, with: plan.mode, "mode")
      different.compare(target, with: plan.name, "target")
      different.compare(namespace, with: plan.namespace, "namespace")
      different.compare(primaryKey, with: plan.primaryKey, "primary_key")
      different.compare(schema, with: plan.schema, "schema")
      different.compare(keepsUnmatched, with: plan.keepsUnmatched, "keep_unmatched")
      different.compare(deadLetter, with: plan.deadLetter, "dead_letter")
      different.names += filter.differences(from: plan.filter)
    }
    return different.names
  }
}
