// Applies `stored_bytes` quotas to records that the server appends itself: dead letters and the output of sources.
import Synchronization
import Wire

/// A resource that appends records without a client request.
package enum IndirectWriter: Hashable, Sendable {
  case subscription(String)
  case connector
  /// A query or view with this name.
  case query(String)

  /// Whether a token with `scopes` can cause this writer to append.
  fileprivate func isControlled(by scopes: Scopes) -> Bool {
    switch self {
    case .subscription(let name): scopes.allow(.anyOfSubscriptions, on: name)
    case .connector: scopes.allow(.connectors)
    case .query(let name): scopes.allow(.manageQueries, on: name)
    }
  }
}

/// An indirect write does not fit within a `stored_bytes` quota.
package struct StorageQuotaExceeded: Error, CustomStringConvertible {
  let subject: Quota.Subject
  let stream: String
  let bytes: Int
  let limitBytes: Int

  package var description: String {
    let (owner, streams) =
      switch subject {
      case .token(let name): ("token \(name)", "the token's streams")
      case .stream(let name): ("stream \(name)", "the stream")
      }
    return "appending \(bytes) bytes to stream \(stream) would exceed the stored_bytes limit of "
      + "\(owner), which is \(limitBytes); trim \(streams) or raise the limit"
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
        $0.spec.scopes.allow(.appendToStreams, on: stream)
          && writer.isControlled(by: $0.spec.scopes)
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
  /// - Returns: A reservation to keep until the append completes, or nil if the stream has no limit.
  /// - Throws: If the bytes do not fit. Nothing is counted in that case.
  package func reserveStorage(
    _ bytes: Int, in stream: Stream, for writer: IndirectWriter, on executor: any Executor
  ) throws(StorageQuotaExceeded) -> Quota.Hold? {
    let tokens = catalog.tokenIndex.storageLimited.tokens(
      controlling: writer, appendingTo: stream.name)
    var subject = Quota.Subject.stream(stream.name)
    var charged: [Quota] = []
    do throws(Quota.Refusal) {
      let reservation = try holdRoom(for: bytes, in: stream, on: executor)
      for token in tokens where token.spec.expiresAt.map({ services.time.now < $0 }) != false {
        guard let quota = token.quota else { continue }
        subject = quota.subject
        try countStored(bytes, quota, token.spec.scopes, on: executor)
        charged.append(quota)
      }
      return reservation
    } catch {
      for quota in charged { quota.refundStored(bytes) }
      throw StorageQuotaExceeded(
        subject: subject, stream: stream.name, bytes: bytes, limitBytes: error.max)
    }
  }
}
