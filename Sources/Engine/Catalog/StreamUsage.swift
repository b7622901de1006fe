// Tracks which subscriptions, connectors, queries and views use each stream or are about to.
import Storage
import Synchronization
import Wire

/// The streams that a pending change of a subscription or connector will use. Until `release`, they can be deleted only
/// by force.
final class StreamClaims: Sendable {
  private let kind: StreamUserKind
  private let name: String
  private let catalog: Catalog
  private let taken = Mutex<[String]>([])

  init(of kind: StreamUserKind, _ name: String, in catalog: Catalog) {
    self.kind = kind
    self.name = name
    self.catalog = catalog
  }

  /// Claims the stream after any change of it that is in progress, because that change may delete it.
  /// - Parameter field: The request field that names the stream, for the error.
  func claim(
    _ stream: String, field: String, on executor: any Executor,
    reply: @escaping Catalog.Reply<Stream>
  ) {
    catalog.streams.withExclusiveAccess(of: stream, on: executor, reply: reply) { [self] finish in
      guard let found = catalog.streams.entry(named: stream) else {
        return finish(.failure(.noStream(stream, field: field)))
      }
      catalog.ledger.claim(stream, for: kind, name)
      taken.withLock { $0.append(stream) }
      finish(.success(found))
    }
  }

  /// Like `claim`, but rejects the stream of a view.
  func claimForAppending(
    _ stream: String, field: String, on executor: any Executor,
    reply: @escaping Catalog.Reply<Stream>
  ) {
    claim(stream, field: field, on: executor) { claimed in
      reply(
        claimed.flatMap {
          $0.view == nil ? .success($0) : .failure(.appendsToView(stream, field: field))
        })
    }
  }

  func release() {
    let streams = taken.withLock { taken in
      defer { taken = [] }
      return taken
    }
    for stream in streams { catalog.ledger.release(stream, for: kind, name) }
  }
}

// MARK: - Usage

/// The kinds of resources that refer to streams.
enum StreamUserKind {
  case subscription, connector, query, view

  init(_ kind: ContinuousQuery.Kind) { self = kind == .query ? .query : .view }
}

protocol StreamUser {
  static var kind: StreamUserKind { get }
  var name: String { get }
  /// The names of the streams that this resource reads, appends to or sends dead letters to.
  var streamsUsed: [String] { get }
}

final class CatalogLedger: Sendable {
  private struct Use: Hashable {
    var stream: String
    var kind: StreamUserKind
  }
  private struct State {
    var shardCount = 0
    var views = NameList()
    var users: [Use: NameList] = [:]
    /// The resources whose pending changes will use each stream. A name appears once per claim.
    var claims: [Use: [String]] = [:]
  }
  private let state = Mutex(State())
  private let changes = Atomic<Int>(0)
  let forks = ForkIndex()

  /// The number of changes to streams, subscriptions and connectors.
  var version: Int { changes.load(ordering: .acquiring) }

  /// The number of shards in all streams, excluding those of subscriptions and connectors.
  var shardCount: Int { state.withLock { $0.shardCount } }

  func replace(_ before: Stream?, with now: Stream?) {
    changes.wrappingAdd(1, ordering: .releasing)
    forks.replace(before, with: now)
    state.withLock { $0.shardCount += (now?.shards.count ?? 0) - (before?.shards.count ?? 0) }
  }

  func replace<User: StreamUser>(_ before: User?, with now: User?) {
    guard let name = before?.name ?? now?.name else { return }
    replace(before?.streamsUsed ?? [], with: now?.streamsUsed ?? [], of: User.kind, name)
  }

  func replace(query before: ContinuousQuery?, with now: ContinuousQuery?) {
    guard let query = now ?? before else { return }
    let (gone, used) = (before?.spec.uses ?? [], now?.spec.uses ?? [])
    replace(
      Set(gone.map(\.name)).sorted(), with: Set(used.map(\.name)).sorted(),
      of: StreamUserKind(query.kind), query.name)
    guard query.kind == .view else { return }
    state.withLock { state in
      if before == nil { state.views.insert(query.name) }
      if now == nil { state.views.remove(query.name) }
    }
  }

  /// Returns the names of up to `limit` views, in order.
  func views(prefix: String, after: String?, limit: Int) -> [String] {
    state.withLock { Array($0.views.page(prefix: prefix, after: after, limit: limit)) }
  }

  private func replace(
    _ gone: [String], with used: [String], of kind: StreamUserKind, _ name: String
  ) {
    changes.wrappingAdd(1, ordering: .releasing)
    guard gone != used else { return }
    state.withLock { state in
      for stream in gone {
        let use = Use(stream: stream, kind: kind)
        state.users[use]?.remove(name)
        if state.users[use]?.isEmpty == true { state.users[use] = nil }
      }
      for stream in used {
        state.users[Use(stream: stream, kind: kind), default: NameList()].insert(name)
      }
    }
  }

  /// Returns the names of up to `limit` resources of `kind` that use `stream`, in order.
  func users(
    of stream: String, _ kind: StreamUserKind, prefix: String, after: String?, limit: Int
  ) -> [String] {
    state.withLock { state in
      let users = state.users[Use(stream: stream, kind: kind)]
      return users?.page(prefix: prefix, after: after, limit: limit) ?? []
    }
  }

  func claim(_ stream: String, for kind: StreamUserKind, _ name: String) {
    state.withLock { $0.claims[Use(stream: stream, kind: kind), default: []].append(name) }
  }

  func release(_ stream: String, for kind: StreamUserKind, _ name: String) {
    let use = Use(stream: stream, kind: kind)
    state.withLock { state in
      guard var claims = state.claims[use], let index = claims.firstIndex(of: name)
      else { preconditionFailure("\(name) has no claim on \(stream)") }
      claims.remove(at: index)
      state.claims[use] = claims.isEmpty ? nil : claims
    }
  }

  /// Returns the names of the resources of `kind` that have claimed `stream`.
  func claims(on stream: String, _ kind: StreamUserKind) -> [String] {
    state.withLock { $0.claims[Use(stream: stream, kind: kind)] ?? [] }
  }
}

extension Subscription: StreamUser {
  static var kind: StreamUserKind { .subscription }
  var streamsUsed: [String] { [spec.stream] + (spec.deadLetter.map { [$0] } ?? []) }
}

extension Connector: StreamUser {
  static var kind: StreamUserKind { .connector }
  var streamsUsed: [String] { spec.streams.map(\.name) }
}
