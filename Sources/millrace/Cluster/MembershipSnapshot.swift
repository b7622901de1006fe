// Derives the cluster view, the peer addresses and the status report from the gossip state.
import Engine
import Gateway
import Membership
import Wire

extension PeerAddress {
  init(_ address: ListenAddress, isTLS: Bool) {
    self.init(host: address.host, port: address.port, isTLS: isTLS)
  }

  /// Parses the form that is used in member metadata: `https://10.0.0.7:8420`.
  init?(url: String) {
    let scheme = ["http://", "https://"].first { url.hasPrefix($0) }
    guard let scheme, let address = ListenAddress(String(url.dropFirst(scheme.count))),
      address.port > 0
    else { return nil }
    self.init(address, isTLS: scheme == "https://")
  }
}

/// The attributes that a node announces through gossip.
struct NodeAttributes: Sendable, Equatable {
  var address: PeerAddress
  var zone: String?
  /// Whether the node owns no shards.
  var isDraining = false
  /// Whether `isDraining` is about to change, and waits until the state of the affected queries has been loaded.
  var isPreparingMove = false
  /// Whether the node has been unable to reach the store for several seconds.
  var isStoreUnavailable = false
  var version: String
  /// The latest store format that the node supports.
  var format = StoreFormat.latest
  var hasBucket = true

  /// Whether the node is meant to own no shards.
  var wantsDraining: Bool { isDraining != isPreparingMove }

  private static let preparing = "preparing"
  private static let address = "http"
  private static let zone = "zone"
  private static let draining = "draining"
  private static let version = "version"
  private static let store = "store"
  private static let format = "format"
  private static let bucket = "bucket"

  var metadata: Metadata {
    var pairs = [(Self.address, address.description), (Self.version, version)]
    pairs += [(Self.format, String(format))] + PreviousRelease.metadata(hasBucket: hasBucket)
    if !hasBucket { pairs.append((Self.bucket, "none")) }
    if let zone { pairs.append((Self.zone, zone)) }
    if isDraining { pairs.append((Self.draining, "true")) }
    if isPreparingMove { pairs.append((Self.preparing, "true")) }
    if isStoreUnavailable { pairs.append((Self.store, "away")) }
    do throws(MetadataError) {
      return try Metadata(pairs: pairs.map { (name: $0.0, value: $0.1) })
    } catch {
      preconditionFailure("the host, zone and version must fit in the metadata: \(error)")
    }
  }
}

extension NodeAttributes {
  /// Returns nil for a member that serves no streams, such as `millrace member`.
  init?(_ metadata: Metadata) {
    guard let address = metadata[Self.address].flatMap({ PeerAddress(url: $0) }) else { return nil }
    self.init(
      address: address, zone: metadata[Self.zone], isDraining: metadata[Self.draining] == "true",
      isPreparingMove: metadata[Self.preparing] == "true",
      isStoreUnavailable: metadata[Self.store] == "away", version: metadata[Self.version] ?? "")
    (format, hasBucket) =
      metadata[Self.format].flatMap { Int($0) }.map { ($0, metadata[Self.bucket] != "none") }
      ?? PreviousRelease.attributes { metadata[$0] }
  }
}

/// The members at one point in time.
struct MembershipSnapshot {
  let own: MemberID
  let members: [Member]
  /// The latest stable view.
  let view: View?

  /// The nodes among which shards are distributed, or nil until there is a stable view.
  var settled: ClusterView? {
    guard let view else { return nil }
    let attributes = Dictionary(uniqueKeysWithValues: members.map { ($0.id, $0.profile.metadata) })
    let nodes = view.members.compactMap { id in
      attributes[id].flatMap { NodeAttributes($0) }.map { (id: NodeID(id.text), attributes: $0) }
    }
    // If no node can reach the store, moving shards would not help.
    let isReached = nodes.contains {
      !$0.attributes.isStoreUnavailable && !$0.attributes.isDraining
    }
    return ClusterView(
      nodes: nodes.map { id, attributes in
        var node = ClusterNode(
          id: id, isDraining: attributes.isDraining,
          isCutOff: attributes.isStoreUnavailable && isReached)
        (node.format, node.hasBucket) = (attributes.format, attributes.hasBucket)
        return node
      })
  }

  /// The addresses of the other nodes that are alive or suspected.
  var addresses: [NodeID: PeerAddress] {
    var addresses: [NodeID: PeerAddress] = [:]
    for member in members where member.id != own && member.status.isPresent {
      addresses[NodeID(member.id.text)] = NodeAttributes(member.profile.metadata)?.address
    }
    return addresses
  }

  /// - Parameter now: The current time on the clock of `Member.since` and on the wall clock.
  func report(
    cluster: String, viewChanges: Int, now: (monotonic: Instant, wall: Timestamp)
  ) -> ClusterReport {
    ClusterReport(
      name: cluster, store: .nats, node: NodeID(own.text),
      view: view.map { .init(id: $0.text, nodes: settled?.nodes.map(\.id) ?? []) },
      viewChanges: viewChanges,
      nodes: members.compactMap { member in
        guard let attributes = NodeAttributes(member.profile.metadata) else { return nil }
        let age = (now.monotonic - member.since).milliseconds
        var report = NodeReport(
          id: NodeID(member.id.text),
          status: .init(member.status, isDraining: attributes.wantsDraining),
          isDraining: attributes.wantsDraining && member.status.isPresent,
          generation: member.claim.generation, incarnation: UInt64(member.claim.incarnation),
          address: attributes.address.description, zone: attributes.zone,
          version: attributes.version,
          since: Timestamp(milliseconds: now.wall.milliseconds - age))
        report.reachesStore = !attributes.isStoreUnavailable
        return report
      })
  }
}

extension NodeReport.Status {
  fileprivate init(_ status: Status, isDraining: Bool) {
    self =
      switch status {
      case .alive: isDraining ? .leaving : .alive
      case .suspect: .suspect
      case .dead: .dead
      case .left: .left
      }
  }
}

extension View {
  /// The view's ID as 16 hexadecimal digits.
  var text: String {
    let digits = String(id, radix: 16)
    return String(repeating: "0", count: 16 - digits.count) + digits
  }
}
