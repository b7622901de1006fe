// Declares which streams each kind of resource reads and writes, and tracks the users of each stream.
import Synchronization
import Wire

/// The raw values appear in messages to clients and to other nodes.
package enum ResourceKind: String, Sendable, CaseIterable {
  case stream, subscription, connector, query, view, inbox, token

  /// The kinds whose streams can be deleted only by force.
  package static let protectingStreams: [ResourceKind] = [.subscription, .connector, .query, .view]

  package init(_ kind: ContinuousQuery.Kind) {
    self = kind == .query ? .query : kind == .view ? .view : .stream
  }
}

/// A stream that a resource reads or writes.
package struct StreamReference: Sendable, Equatable {
  package enum Access: Sendable { case read, write }

  package let access: Access
  package let name: String
  /// Nil if the resource uses whichever stream has the name, or has not been bound to a stream yet.
  let incarnation: UInt64?
  /// The request field that names the stream, for errors.
  package let field: String

  package init(_ access: Access, _ name: String, incarnation: UInt64? = nil, field: String) {
    (self.access, self.name, self.incarnation, self.field) = (access, name, incarnation, field)
  }

  init(_ access: Access, _ use: ConnectorSpec.Use, field: String) {
    self.init(access, use.name, incarnation: use.incarnation, field: field)
  }

  package func refers(to stream: Stream) -> Bool {
    name == stream.name && (incarnation == nil || incarnation == stream.incarnation)
  }
}

/// A resource that reads or writes streams.
package protocol StreamUser: Sendable {
  var resourceKind: ResourceKind { get }
  var name: String { get }
  var createdBy: String? { get }
  var streamReferences: [StreamReference] { get }
}

extension StreamUser {
  /// The names of the streams that the resource reads.
  package var inputs: [String] { streamReferences.filter { $0.access == .read }.map(\.name) }
}

extension SubscriptionSpec {
  /// The source, followed by the dead-letter stream if there is one.
  package var streamReferences: [StreamReference] {
    [StreamReference(.read, stream, incarnation: streamIncarnation, field: "stream")]
      + (deadLetter.map { [StreamReference(.write, $0, field: "dead_letter.stream")] } ?? [])
  }
}

extension Subscription: StreamUser {
  package var resourceKind: ResourceKind { .subscription }
  package var createdBy: String? { spec.createdBy }
  package var streamReferences: [StreamReference] { spec.streamReferences }
}

extension StreamReference.Access {
  /// A sink reads its streams, and a source writes them.
  package init(ofConnectorWith settings: JSONValue) {
    self = settings["sink"] == nil ? .write : .read
  }
}

extension Connector: StreamUser {
  package var resourceKind: ResourceKind { .connector }
  package var createdBy: String? { spec.createdBy }
  package var streamReferences: [StreamReference] {
    let access = StreamReference.Access(ofConnectorWith: spec.settings)
    return spec.streams.map { StreamReference(access, $0, field: "streams") }
      + (spec.deadLetter.map { [StreamReference(.write, $0, field: "dead_letter.stream")] } ?? [])
  }
}

extension ContinuousQuery: StreamUser {
  package var resourceKind: ResourceKind { ResourceKind(kind) }
  package var createdBy: String? { spec.createdBy }
  /// A view's own stream is not listed, because it is part of the view.
  package var streamReferences: [StreamReference] {
    spec.inputs.map { StreamReference(.read, $0.stream, field: "sql") }
      + [
        spec.into.map { StreamReference(.write, $0, field: "into") },
        spec.deadLetter.map { StreamReference(.write, $0.name, field: "dead_letter.stream") },
      ].compactMap { $0 }
  }
}

extension Inbox: StreamUser {
  package var resourceKind: ResourceKind { .inbox }
  package var createdBy: String? { spec.createdBy }
  package var streamReferences: [StreamReference] {
    [StreamReference(.write, spec.stream, field: "stream")]
  }
}

extension Stream {
  /// A reference to this incarnation.
  package var use: ConnectorSpec.Use { ConnectorSpec.Use(name: name, incarnation: incarnation) }
}

/// Indexes the catalog by stream and by creator. Thread-safe.
///
/// Invariant: no list in `users`, `created` or `claims` is empty.
package final class CatalogLedger: Sendable {
  private struct Use: Hashable {
    var stream: String
    var kind: ResourceKind
  }
  private struct Creation: Hashable {
    var token: String
    var kind: ResourceKind
  }

  private struct State {
    var shardCount = 0
    var tieredStreamCount = 0
    var views = NameList()
    var tables = NameList()
    var users: [Use: NameList] = [:]
    /// The resources whose pending changes will use each stream. A name appears once per claim.
    var claims: [Use: [String]] = [:]
    var created: [Creation: NameList] = [:]

    mutating func setCreator(
      of name: String, _ kind: ResourceKind, from old: String?, to new: String?
    ) {
      guard old != new else { return }
      if let key = old.map({ Creation(token: $0, kind: kind) }) {
        created[key]?.remove(name)
        if created[key]?.isEmpty == true { created[key] = nil }
      }
      if let new { created[Creation(token: new, kind: kind), default: NameList()].insert(name) }
    }
  }
  private let state = Mutex(State())
  private let changes = Atomic<Int>(0)
  let forks = ForkIndex()

  /// The number of changes to streams and to the resources that use them.
  package var version: Int { changes.load(ordering: .acquiring) }

  /// The number of shards in all streams, excluding those of subscriptions and connectors.
  package var shardCount: Int { state.withLock { $0.shardCount } }

  package var hasTieredStreams: Bool { state.withLock { $0.tieredStreamCount > 0 } }

  func replace(_ before: Stream?, with now: Stream?) {
    changes.wrappingAdd(1, ordering: .releasing)
    forks.replace(before, with: now)
    state.withLock { state in
      state.shardCount += (now?.shards.count ?? 0) - (before?.shards.count ?? 0)
      if before?.spec.tier != nil { state.tieredStreamCount -= 1 }
      if now?.spec.tier != nil { state.tieredStreamCount += 1 }
      guard let name = (now ?? before)?.name else { return }
      state.setCreator(of: name, .stream, from: before?.spec.createdBy, to: now?.spec.createdBy)
      if before?.table == nil, now?.table != nil { state.tables.insert(name) }
      if before?.table != nil, now?.table == nil { state.tables.remove(name) }
    }
  }

  func replace<User: StreamUser>(_ before: User?, with now: User?) {
    guard let user = now ?? before else { return }
    let (kind, name) = (user.resourceKind, user.name)
    let gone = Set(before?.streamReferences.map(\.name) ?? [])
    let used = Set(now?.streamReferences.map(\.name) ?? [])
    changes.wrappingAdd(1, ordering: .releasing)
    state.withLock { state in
      for stream in gone.subtracting(used) {
        let use = Use(stream: stream, kind: kind)
        state.users[use]?.remove(name)
        if state.users[use]?.isEmpty == true { state.users[use] = nil }
      }
      for stream in used.subtracting(gone) {
        state.users[Use(stream: stream, kind: kind), default: NameList()].insert(name)
      }
      state.setCreator(of: name, kind, from: before?.createdBy, to: now?.createdBy)
      if kind == .view, before == nil { state.views.insert(name) }
      if kind == .view, now == nil { state.views.remove(name) }
    }
  }

  /// Returns the names of up to `limit` views or tables, in order.
  package func names(of kind: ContinuousQuery.Kind, prefix: String, after: String?, limit: Int)
    -> [String]
  {
    state.withLock {
      Array((kind == .view ? $0.views : $0.tables).page(prefix: prefix, after: after, limit: limit))
    }
  }

  /// Returns the names of up to `limit` resources of `kind` that use `stream`, in order.
  package func users(
    of stream: String, _ kind: ResourceKind, prefix: String, after: String?, limit: Int
  ) -> [String] {
    state.withLock { state in
      let users = state.users[Use(stream: stream, kind: kind)]
      return users?.page(prefix: prefix, after: after, limit: limit) ?? []
    }
  }

  /// Returns the names of up to `limit` resources of `kind` that `token` created, in order.
  package func created(
    by token: String, _ kind: ResourceKind, after: String? = nil, limit: Int = .max
  ) -> [String] {
    state.withLock { state in
      state.created[Creation(token: token, kind: kind)]?.page(
        prefix: "", after: after, limit: limit) ?? []
    }
  }

  package func claim(_ stream: String, for kind: ResourceKind, _ name: String) {
    state.withLock { $0.claims[Use(stream: stream, kind: kind), default: []].append(name) }
  }

  package func release(_ stream: String, for kind: ResourceKind, _ name: String) {
    let use = Use(stream: stream, kind: kind)
    state.withLock { state in
      guard var claims = state.claims[use], let index = claims.firstIndex(of: name)
      else { preconditionFailure("\(name) has no claim on \(stream)") }
      claims.remove(at: index)
      state.claims[use] = claims.isEmpty ? nil : claims
    }
  }

  /// Returns the names of the resources of `kind` that have claimed `stream`.
  package func claims(on stream: String, _ kind: ResourceKind) -> [String] {
    state.withLock { $0.claims[Use(stream: stream, kind: kind)] ?? [] }
  }
}
