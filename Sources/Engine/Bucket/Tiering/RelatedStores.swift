// Finds the stores under the prefix that descend from the same original store as this one.
import Engine
import NIOCore

/// Unrelated stores may share the prefix, and use the same shard IDs for other streams.
struct RelatedStores: Sendable {
  let objects: GuardedBucket
  let listFolders: BucketOwner.ListFolders
  let identity: TierIdentity

  func list(on executor: any Executor, reply: @escaping GuardedBucket.Reply<[String]>) {
    let listed: GuardedBucket.Reply<[String]> = onSuccess(else: reply) { (names: [String]) in
      let stores = names.filter { $0.count == 16 && $0.allSatisfy(\.isHexDigit) }
      select(stores.filter { $0 != identity.id }[...], found: [], on: executor, reply)
    }
    objects.send(.read, on: executor, reply) { _ in listFolders(executor, listed) }
  }

  /// A store whose origin is unknown counts as related.
  private func select(
    _ stores: ArraySlice<String>, found: [String], on executor: any Executor,
    _ reply: @escaping GuardedBucket.Reply<[String]>
  ) {
    guard let store = stores.first else { return reply(.success(found)) }
    objects.get(StoreMarker.name(of: store), range: nil, on: executor) { result in
      if case .failure(.failed(let reason)) = result { return reply(.failure(.failed(reason))) }
      let line = (try? String(buffer: result.get()))?.split(separator: "\n").last ?? ""
      let isRelated = !line.hasPrefix(StoreMarker.originLabel) || line.hasSuffix(identity.origin)
      select(stores.dropFirst(), found: found + (isRelated ? [store] : []), on: executor, reply)
    }
  }
}
