// What nodes of version 0.4.0 expect from the other nodes of their cluster, in gossip and in the catalog.
import EngineCore
import Wire

/// The only release from which a cluster upgrades node by node. The next release replaces this file.
package enum PreviousRelease {
  package static let name = "0.4"
  static let format = 1

  /// A node drains every other node that does not announce all features with a marker. That includes the format's own
  /// entry, which a node sees if it was unreachable while the upgrade finished.
  private static let features = """
    filters,delay,webhook-events,inboxes,webhook-auth,queries,lifecycle,queries-2,key-blocks,\
    connectors-2,inboxes-2,inboxes-3,webhooks-2,lifecycle-2,pools,relocation,erasure,erasure-2,\
    tables,views-2,store-format
    """

  /// The markers that must exist before this node serves. Without them, the other nodes do not look for closed or
  /// relocated shards. They never delete these, and all earlier releases refuse to start with the second one.
  static let requiredEntries = ["lifecycle", "relocation"].map { feature in
    CatalogEntry(bucket: "counters", key: Format2.markerPrefix + feature, value: Array("1".utf8))
  }

  /// The gossip metadata to announce in addition to this release's own.
  package static func metadata(hasBucket: Bool) -> [(String, String)] {
    [("features", features + (hasBucket ? ",tiering" : ""))]
  }

  /// Describes a node that announces no format. Its format is 0 if it is older than the previous release.
  package static func attributes(in metadata: (String) -> String?) -> (format: Int, hasBucket: Bool)
  {
    let isPrevious = metadata("version")?.hasPrefix(name + ".") == true
    let features = (metadata("features") ?? "").split(separator: ",")
    return (isPrevious ? format : 0, features.contains("tiering"))
  }
}
