// Applies `stored_bytes` quotas to what the server stores itself: dead letters, and the output of sources and queries.
import Synchronization
import Wire

/// A resource that appends records without a client request.
package enum IndirectWriter: Hashable, Sendable {
  case subscription(String)
  case connector
  /// A query or view with this name.
  case query(String)

  /// Whether a token with `scopes` can both append to `stream` and cause this writer to do so.
  func isCharged(to scopes: Scopes, appendingTo stream: String) -> Bool {
    scopes.allow(.appendToStreams, on: stream) && isControlled(by: scopes)
  }

  private func isControlled(by scopes: Scopes) -> Bool {
    switch self {
    case .subscription(let name): scopes.allow(.anyOfSubscriptions, on: name)
    case .connector: scopes.allow(.connectors)
    case .query(let name): scopes.allow(.manageQueries, on: name)
    }
  }
}

/// An indirect write does not fit within a `stored_bytes` quota.
package struct StorageQuotaExceeded: Error, Equatable, CustomStringConvertible {
  let subject: Quota.Subject
  let stream: String
  let bytes: Int
  /// How much the state of a query or view would grow, or shrink if negative. Only tokens are charged for it.
  let stateBytes: Int
  let limitBytes: Int

  /// The API path of the token or stream that has the limit.
  package var path: String {
    switch subject {
    case .token(let name): "/v1/tokens/\(name)"
    case .stream(let name): "/v1/streams/\(name)"
    }
  }

  package var description: String {
    let (owner, streams) =
      switch subject {
      case .token(let name): ("token \(name)", "the token's streams")
      case .stream(let name): ("stream \(name)", "the stream")
      }
    let state = stateBytes > 0 ? " and storing \(stateBytes) bytes of state" : ""
    return
      "appending \(bytes) bytes to stream \(stream)\(state) would exceed the stored_bytes limit "
      + "of \(owner), which is \(limitBytes); trim \(streams) or raise the limit"
  }
}

/// The tokens that have a `stored_bytes` limit. Thread-safe.
///
/// Invariant: `matches` contains only results that were computed from the current `tokens`.
final class StorageLimitedTokens: Sendable {
  private struct Write: Hashable {
    let writer: IndirectWriter
    let stream: String
  }
  private struct State {
    var tokens: [String: Token] = [:]
    var matches: [Write: [Token]] = [:]
  }
  private static let cachedMatchesMax = 4096
  private let state = Mutex(State())

  func replace(_ before: Token?, with now: Token?) {
    state.withLock { state in
      if let before, before.spec.limits[.storedBytes] != nil { state.tokens[before.name] = nil }
      if let now, now.spec.limits[.storedBytes] != nil { state.tokens[now.name] = now }
      state.matches = [:]
    }
  }

  /// The tokens that can both append to `stream` and control `writer`, in name order.
  func tokens(controlling writer: IndirectWriter, appendingTo stream: String) -> [Token] {
    state.withLock { state in
      if state.tokens.isEmpty { return [] }
      let write = Write(writer: writer, stream: stream)
      if let cached = state.matches[write] { return cached }
      let found = state.tokens.values.filter {
        writer.isCharged(to: $0.spec.scopes, appendingTo: stream)
      }.sorted { $0.name < $1.name }
      if state.matches.count >= Self.cachedMatchesMax { state.matches = [:] }
      state.matches[write] = found
      return found
    }
  }
}

extension Engine {
  /// Counts `bytes` that `writer` is about to append against the `stored_bytes` limit of `stream`, and against that of
  /// every unexpired token that can both append to the stream and control the writer.
  /// - Parameters:
  ///   - stateBytes: The change in the size of the writer's state.
  ///   - creator: A token that is charged whatever its scopes are.
  /// - Returns: A reservation to keep until the append completes, or nil if the stream has no limit.
  /// - Throws: If the bytes do not fit. Nothing is counted in that case.
  package func reserveStorage(
    _ bytes: Int, in stream: Stream, for writer: IndirectWriter, stateBytes: Int = 0,
    creator: String?, on executor: any Executor
  ) throws(StorageQuotaExceeded) -> Quota.Hold? {
    let tokens = chargedTokens(for: writer, appendingTo: stream.name, creator: creator)
    let total = bytes + stateBytes
    var subject = Quota.Subject.stream(stream.name)
    var charged: [Quota] = []
    do throws(Quota.Refusal) {
      let reservation = bytes > 0 ? try holdRoom(for: bytes, in: stream, on: executor) : nil
      for token in tokens where total > 0 {
        guard let quota = token.quota else { continue }
        subject = quota.subject
        try countStored(total, quota, token.spec.scopes, on: executor)
        charged.append(quota)
      }
      return reservation
    } catch {
      for quota in charged { quota.refundStored(total) }
      throw StorageQuotaExceeded(
        subject: subject, stream: stream.name, bytes: bytes,
        stateBytes: subject == .stream(stream.name) ? 0 : stateBytes, limitBytes: error.max)
    }
  }

  private func chargedTokens(
    for writer: IndirectWriter, appendingTo stream: String, creator: String?
  ) -> [Token] {
    var tokens = catalog.tokenIndex.storageLimited.tokens(controlling: writer, appendingTo: stream)
    if let creator = creator.flatMap(token(named:)), creator.spec.limits[.storedBytes] != nil,
      !tokens.contains(where: { $0.name == creator.name })
    {
      tokens.append(creator)
    }
    return tokens.filter { !hasExpired($0) }
  }

  /// Returns nil on a single server, and if no token limits what the query stores.
  package func sharedBudget(of query: ContinuousQuery) -> SharedBudget? {
    guard isClustered else { return nil }
    let tokens = chargedTokens(
      for: .query(query.name), appendingTo: query.outputName, creator: query.createdBy)
    return tokens.isEmpty ? nil : SharedBudget(engine: self, tokens: tokens)
  }

  /// Whether the limit that rejected a write would accept it now. Reserves nothing.
  package func hasRoom(after rejection: StorageQuotaExceeded, on executor: any Executor) -> Bool {
    let bytes = rejection.bytes + rejection.stateBytes
    do throws(Quota.Refusal) {
      switch rejection.subject {
      case .stream(let name):
        if let stream = stream(named: name) {
          _ = try holdRoom(for: bytes, in: stream, on: executor)
        }
      case .token(let name):
        guard let token = token(named: name), let quota = token.quota, !hasExpired(token) else {
          return true
        }
        try countStored(bytes, quota, token.spec.scopes, on: executor)
        quota.refundStored(bytes)
      }
      return true
    } catch {
      return false
    }
  }

  private func hasExpired(_ token: Token) -> Bool {
    token.spec.expiresAt.map { $0 <= services.time.now } ?? false
  }
}
