// The features that change the meaning of stored data, and their markers in the catalog.
import Wire

/// A feature that an earlier release would misinterpret. See "Gate a feature" in docs/dev/contributing.md.
package enum Feature: String, CaseIterable, Sendable {
  /// `where` and `select` on subscriptions and sinks.
  case filters
  /// `delay` on subscriptions.
  case delay
  /// Subscriptions to the stream of webhook events, for which an earlier release would require no special scope.
  case webhookEvents = "webhook-events"
  /// Inboxes, whose delivery IDs must be kept for three days.
  case inboxes
  /// `auth`, `tls` and `secret_url` on webhooks.
  case webhookAuth = "webhook-auth"
  /// Continuous queries and views, whose journals an earlier release would delete.
  case queries
  /// Closing, `Stream-Seq`, strict producers, and the members of `StreamLifecycle`.
  case lifecycle
  /// Queries and views whose settings have the member `storage`, such as those with tables, top lists or panes.
  case queryState = "queries-2"
  /// Checkpoints with blocks of idempotency keys, which an earlier release would ignore.
  case keyBlocks = "key-blocks"
  /// `mirror` on sources, and `dead_letter` and `keep_unmatched` on sinks.
  case connectorTables = "connectors-2"
  /// Inbox settings that go beyond an HMAC of the body, and inboxes that split arrays.
  case inboxSchemes = "inboxes-2"
  /// Inboxes with the scheme `segment`, whose events an earlier release would reject.
  case segmentInboxes = "inboxes-3"
  /// Webhooks that forward the original request, or whose URL a customer has set.
  case webhookEndpoints = "webhooks-2"
  /// Streams that close when their writer is silent, and subscriptions that are deleted with their stream.
  case automaticCleanup = "lifecycle-2"
  /// Shards that share a NATS stream, whose records an earlier release would not find.
  case pools
  /// Shards that an erasure has copied to a new log in NATS, whose records an earlier release would not find.
  case relocation
  /// Streams with records in object storage, which an earlier release would treat as trimmed.
  case tiering
  /// Erased keys, whose records an earlier release would return, and their placeholders in frames.
  case erasure
  /// Unfinished erasures in the state or the journal of a resource, which an earlier release would forget.
  case stateErasure = "erasure-2"
  /// Declared tables, whose journals an earlier release would delete, and statements that use what a source declares.
  case tables
  /// Views with stages, `refresh`, shared `DISTINCT` values, or names that were bound by the fields of their inputs.
  case stagedViews = "views-2"

  /// Whether logs use the feature too. Frames outlive the entries of their streams, so the marker is then kept while
  /// the server runs, and is deleted only by a single server that finds no use at startup.
  var isInLogs: Bool { self == .lifecycle || self == .erasure || Self.ofNATS.contains(self) }

  /// The features that describe only how one cluster's logs are stored, so backups and migrations omit their markers.
  package static let ofNATS: [Feature] = [.pools, .relocation]

  /// The names of the features that this release supports.
  package static let names = Set(allCases.map(\.rawValue))

  /// Markers are counters, because every earlier release refuses a store with an unknown counter. Its error message
  /// quotes the key, so the key states the remedy.
  package static let bucket = ShardIDBlock.bucket
  private static let keyPrefix = "requires-newer-millrace-for-"
  package static let markerValue = Array("1".utf8)

  package var key: String { Self.keyPrefix + rawValue }

  /// Returns the name of the feature that a key of `bucket` marks, or nil if the key is not a marker.
  package static func name(ofKey key: String) -> String? {
    key.hasPrefix(keyPrefix) ? String(key.dropFirst(keyPrefix.count)) : nil
  }

  static func describeUnknown(_ name: String) -> String {
    "the store uses the feature \"\(name)\", which this version of Millrace does not support"
  }
}

extension CatalogLoadError {
  /// A description of the problem if the catalog is intact, but uses a feature of a later release.
  package var unknownFeature: String? {
    guard case .document(let key, _) = self else { return nil }
    return Feature.name(ofKey: key).map(Feature.describeUnknown)
  }
}

extension CatalogError {
  /// No request has a field with this name. The public enum has no case for this error, because a new case would
  /// break exhaustive switches.
  private static let featureField = "(feature)"

  static func unsupported(_ feature: Feature, by nodes: [NodeID]) -> CatalogError {
    let names = nodes.map(\.text).joined(separator: ", ")
    let (subject, object) =
      nodes.count == 1 ? ("node \(names) runs", "it") : ("nodes \(names) run", "them")
    return .invalid(
      field: featureField,
      reason: "The feature \"\(feature.rawValue)\" requires support on every node, but \(subject) "
        + "an earlier version of Millrace. Upgrade or stop \(object), and then retry."
        + (feature == .tiering ? " A node without --tier-url does not support it either." : ""))
  }

  /// The message if the change needs a feature that some nodes do not support.
  package var unsupportedFeature: String? {
    if case .invalid(Self.featureField, let reason) = self { reason } else { nil }
  }
}

extension JSONObject {
  private static let gatedMember = "gated"

  /// Replaces members with `decoys` that make the entry inactive on a node of an earlier release, which may still be
  /// running after a partition. The real values move to the member `gated`.
  mutating func gate(with decoys: JSONObject) {
    var real = JSONObject()
    for (name, decoy) in decoys {
      real[name] = self[name]
      self[name] = decoy
    }
    self[Self.gatedMember] = .object(real)
  }

  /// Returns the object with the real values that `gate` moved, or nil if it has none.
  var ungated: JSONObject? {
    guard let real = self[Self.gatedMember]?.asObject else { return nil }
    var object = self
    for (name, value) in real { object[name] = value }
    return object
  }
}
