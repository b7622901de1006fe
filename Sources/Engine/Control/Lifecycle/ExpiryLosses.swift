// Stores the losses of readers whose stream has expired, until an operator dismisses them.
import Synchronization
import Wire

package struct ExpiryLoss: Sendable {
  package let kind: ResourceKind
  package let name: String
  package let stream: String
  package let records: Int
  package let at: Timestamp
  /// The number of other losses that this one has replaced, because the list was full.
  package var omitted = 0
}

extension ExpiryLoss {
  package init(_ subscription: Subscription, at: Timestamp) {
    (kind, name) = (.subscription, subscription.name)
    stream = subscription.spec.stream
    records = subscription.spec.expiredRecords
    self.at = at
  }

  fileprivate var encoded: [UInt8] {
    let document: JSONValue = [
      "kind": .string(kind.rawValue), "name": .string(name), "stream": .string(stream),
      "records": .integer(Int64(records)), "at": .integer(at.milliseconds),
      "omitted": .integer(Int64(omitted)),
    ]
    return Array(document.text().utf8)
  }

  fileprivate init?(decoding bytes: [UInt8]) {
    guard let document = try? JSONValue.parse(String(decoding: bytes, as: UTF8.self)),
      let kind = document["kind"]?.asString.flatMap({ ResourceKind(rawValue: $0) }),
      let name = document["name"]?.asString, let stream = document["stream"]?.asString,
      let records = document["records"]?.asInteger, let at = document["at"]?.asInteger
    else { return nil }
    self.init(
      kind: kind, name: name, stream: stream, records: Int(records),
      at: Timestamp(milliseconds: at), omitted: Int(document["omitted"]?.asInteger ?? 0))
  }
}

/// The losses that no subscription's entry reports. They are catalog entries, so every node lists them. Thread-safe.
package final class ExpiryLosses: Sendable {
  package typealias Completion = @Sendable (MetaError?) -> Void

  package static let bucket = "losses"
  /// Further losses share one entry.
  private static let countMax = 100
  private static let overflowKey = "overflow"

  private let meta: any MetaStore
  private let losses = Mutex<[String: ExpiryLoss]>([:])

  fileprivate init(_ meta: any MetaStore) { self.meta = meta }

  package var all: [ExpiryLoss] { losses.withLock { Array($0.values) } }

  /// Loads the entries and follows the changes of other nodes. Blocks, so call it once at startup.
  package func load() throws(MetaError) {
    for record in try meta.list(Self.bucket) { keep(record.value, at: record.key) }
    meta.watch(Self.bucket) { [weak self] in self?.keep($0.value, at: $0.key) }
  }

  private func keep(_ value: [UInt8]?, at key: String) {
    losses.withLock { $0[key] = value.flatMap { ExpiryLoss(decoding: $0) } }
  }

  /// Replaces an earlier loss of the same resource. If the write fails, only this process lists the loss.
  func add(_ loss: ExpiryLoss, on executor: any Executor, then: @escaping Completion) {
    var loss = loss
    let key = losses.withLock { losses in
      var key = "\(loss.kind.rawValue)-\(KeyHash.xxh64(loss.name))"
      if losses[key] == nil, losses.count >= Self.countMax {
        key = Self.overflowKey
        loss.omitted = losses[key].map { $0.omitted + ($0.name == loss.name ? 0 : 1) } ?? 0
      }
      losses[key] = loss
      return key
    }
    meta.put(Self.bucket, key, loss.encoded, if: .always, on: executor) { then($0.failure) }
  }

  /// Calls `then` on `executor`. It succeeds if the resource has no loss.
  package func dismiss(
    _ kind: ResourceKind, _ name: String, on executor: any Executor, then: @escaping Completion
  ) {
    let found = losses.withLock { $0.first { $0.value.kind == kind && $0.value.name == name } }
    guard let key = found?.key else { return executor.execute { then(nil) } }
    meta.delete(Self.bucket, key, if: .always, on: executor) { [self] result in
      guard result.failure == nil else { return then(result.failure) }
      keep(nil, at: key)
      dismiss(kind, name, on: executor, then: then)
    }
  }
}

extension Engine {
  package var expiryLosses: ExpiryLosses { attachments.value { ExpiryLosses(meta) } }

  /// Stores the totals up to which the subscription's losses are no longer listed. Nil keeps a total as it is.
  package func dismissLosses(
    ofSubscription name: String, missed: Int?, failed: Int?, on executor: any Executor,
    reply: @escaping Catalog.Reply<Subscription>
  ) {
    ResourceChange(.subscription, name, self, on: executor).edit(
      in: catalog.subscriptions, ifRevision: nil, reply: reply
    ) { _, document in
      if let missed { document.spec.dismissed.missed = missed }
      if let failed { document.spec.dismissed.failed = failed }
    }
  }
}
