// Finds the places that may hold copies of a stream's records, which an erasure in that stream does not reach.
import IO
import Wire

/// Follows the current resources downstream, including those that the client may not see. It can visit the whole
/// catalog, so do not use it on an event loop.
struct PossibleCopies {
  private static let namedMax = 1000

  /// The raw values are part of the API. Copies are listed in this order, so that subscriptions, which can be numerous,
  /// do not displace the others.
  private enum Kind: String, CaseIterable {
    case forkSource = "fork_source"
    case fork, query
    case queryOutput = "query_output"
    case view, table
    case deadLetters = "dead_letters"
    case sourceConnector = "source_connector"
    case connector, webhook, consumer, other
    case httpCaches = "http_caches"
    case backups

    var nextStep: String {
      switch self {
      case .forkSource, .fork: "Erase the key in this stream too."
      case .query:
        "Its state and its journal may hold the data. To discard them, delete the query "
          + "and create it again."
      case .queryOutput, .deadLetters:
        "Erase the matching records in this stream too. They may have other keys."
      case .view:
        "If the view reads a table, deleting the key's row there also removes it from the view. "
          + "To discard the view's state, delete the view and create it again. It then loses "
          + "every row whose records its inputs no longer retain."
      case .table:
        "The journal and the state file of its rows can keep the bytes of a deleted row until "
          + "they are compacted. To discard them at once, delete the stream and capture it again."
      case .sourceConnector:
        "Delete the data in the source system, or a sync can append it again. The connector's "
          + "journal also holds its latest records."
      case .connector: "Delete the data in the system that this connector writes to."
      case .webhook:
        "Ask the receiver to delete the data. Its responses are hidden, but stay stored for 7 "
          + "days unless you delete the subscription."
      case .consumer:
        "Delete the data that its consumers have stored, or quoted in failure reasons."
      case .other: "Your token cannot see some resources. Repeat the dry run with an admin token."
      case .httpCaches: "Purge proxies and CDNs, which can keep pages of records for a year."
      case .backups:
        "Delete earlier backups and exports. If you restore an earlier backup, repeat the erasure."
      }
    }

    func document(name: String? = nil, nextStep: String? = nil) -> JSONValue {
      var document: JSONObject = ["type": .string(rawValue)]
      if let name { document["name"] = .string(name) }
      document["next_step"] = .string(nextStep ?? self.nextStep)
      return .object(document)
    }
  }

  private let engine: Engine
  private let scopes: Scopes
  private var names: [Kind: Set<String>] = [:]
  private var hasHidden = false
  private var reached: Set<String>
  private var unvisited: [Stream]
  /// The streams of each unvisited family of forks, by the incarnation of its first stream. Loaded on first use.
  private var families: [UInt64: [Stream]]?

  init(of stream: Stream, visibleTo scopes: Scopes, _ engine: Engine) {
    self.engine = engine
    self.scopes = scopes
    reached = [stream.name]
    unvisited = [stream]
    if stream.table != nil { add(.table, stream.name, isVisible: true) }
    addWriters(of: stream)
    while let next = unvisited.popLast() {
      addReaders(of: next)
      addForks(of: next)
    }
  }

  var documents: [JSONValue] {
    let named = Kind.allCases.flatMap { kind in (names[kind] ?? []).sorted().map { (kind, $0) } }
    var documents = named.prefix(Self.namedMax).map { $0.0.document(name: $0.1) }
    if named.count > Self.namedMax {
      documents.append(
        Kind.other.document(
          nextStep: "Only \(Self.namedMax) of \(named.count) resources are listed. Find the others "
            + "with GET /v1/streams/NAME/resources."))
    }
    if hasHidden { documents.append(Kind.other.document()) }
    return documents + [Kind.httpCaches.document(), Kind.backups.document()]
  }

  private mutating func add(_ kind: Kind, _ name: String, isVisible: Bool) {
    if isVisible { names[kind, default: []].insert(name) } else { hasHidden = true }
  }

  /// Schedules a visit of the stream and lists it as `kind`, unless it was reached before.
  private mutating func follow(_ name: String, as kind: Kind?) {
    guard let stream = engine.stream(named: name), reached.insert(name).inserted else { return }
    unvisited.append(stream)
    guard let kind else { return }
    add(kind, name, isVisible: scopes.allow([.anyOfStreams, .eraseStreams], on: name))
  }

  private func users(_ kind: ResourceKind, that access: StreamReference.Access, _ stream: Stream)
    -> [any StreamUser]
  {
    engine.catalog.ledger.users(of: stream.name, kind, prefix: "", after: nil, limit: .max)
      .compactMap { engine.catalog.user(kind, named: $0) }
      .filter { user in
        user.streamReferences.contains { $0.access == access && $0.name == stream.name }
      }
  }

  /// Queries and source connectors write their output to a journal first.
  private mutating func addWriters(of stream: Stream) {
    for user in users(.query, that: .write, stream) {
      add(.query, user.name, isVisible: user.isVisible(to: scopes))
    }
    for user in users(.connector, that: .write, stream) where user.inputs.isEmpty {
      add(.sourceConnector, user.name, isVisible: user.isVisible(to: scopes))
    }
  }

  private mutating func addReaders(of stream: Stream) {
    for kind in ResourceKind.protectingStreams {
      for user in users(kind, that: .read, stream) {
        add(Self.kind(of: user), user.name, isVisible: user.isVisible(to: scopes))
        if kind == .view { follow(user.name, as: nil) }
        for output in user.streamReferences where output.access == .write {
          follow(output.name, as: output.field == "into" ? .queryOutput : .deadLetters)
        }
      }
    }
  }

  private static func kind(of user: any StreamUser) -> Kind {
    switch user.resourceKind {
    case .query: .query
    case .view: .view
    case .connector: .connector
    default: (user as? Subscription)?.spec.webhook == nil ? .consumer : .webhook
    }
  }

  /// Adds the whole family, because two forks of one source share its records even after it is deleted.
  private mutating func addForks(of stream: Stream) {
    let fork = stream.spec.lifecycle.fork
    guard fork != nil || engine.hasForks(stream.name) else { return }
    if families == nil {
      families = Dictionary(
        grouping: NodeProblems.all(engine.streams, name: \.name), by: Self.origin)
    }
    for relative in families?.removeValue(forKey: Self.origin(of: stream)) ?? [] {
      let isSource = relative.name == fork?.source || relative.spec.lifecycle.fork == nil
      follow(relative.name, as: isSource ? .forkSource : .fork)
    }
  }

  private static func origin(of stream: Stream) -> UInt64 {
    stream.spec.lifecycle.fork?.origin ?? stream.incarnation
  }
}
