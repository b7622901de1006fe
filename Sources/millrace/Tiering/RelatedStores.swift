// Finds the stores under the prefix that descend from the same original store as this one.
import Engine
import NIOCore
import S3

/// Unrelated stores may share the prefix, and use the same shard IDs for other streams.
struct RelatedStores: Sendable {
  /// In a marker, this precedes the ID of the store's first predecessor, or its own.
  static let originLabel = "origin: "

  let objects: MarkedBucket
  let identity: TierIdentity

  func list(on executor: any Executor, reply: @escaping MarkedBucket.Reply<[String]>) {
    objects.listFolders(
      on: executor,
      reply: onSuccess(else: reply) { (names: [String]) in
        let stores = names.filter { $0.count == 16 && $0.allSatisfy(\.isHexDigit) }
        select(stores.filter { $0 != identity.id }[...], found: [], on: executor, reply)
      })
  }

  /// A store whose origin is unknown counts as related.
  private func select(
    _ stores: ArraySlice<String>, found: [String], on executor: any Executor,
    _ reply: @escaping MarkedBucket.Reply<[String]>
  ) {
    guard let store = stores.first else { return reply(.success(found)) }
    objects.get(MarkedBucket.marker(of: store), range: nil, on: executor) { result in
      if case .failure(.failed(let reason)) = result { return reply(.failure(.failed(reason))) }
      let line = (try? String(buffer: result.get()))?.split(separator: "\n").last ?? ""
      let isRelated = !line.hasPrefix(Self.originLabel) || line.hasSuffix(identity.origin)
      select(stores.dropFirst(), found: found + (isRelated ? [store] : []), on: executor, reply)
    }
  }
}
