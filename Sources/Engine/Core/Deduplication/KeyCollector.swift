// Fetches the idempotency keys that one coordinator needs from all shards of its stream.
import Wire

/// Confined to the coordinator's executor.
final class KeyCollector {
  typealias Reply = @Sendable (Result<[KeyLog], AppendError>) -> Void

  private let router: ShardRouter
  private let home: Shard
  private let reply: Reply
  /// The keys so far, by shard index.
  private var logs: [KeyLog]
  private var unfinished: [(shard: Shard, next: Offset)] = []
  private var callsInFlight = 0
  private var failure: AppendError?

  /// Replies on any executor with one log per shard that may have keys.
  static func collect(for home: Shard, in stream: Stream, _ engine: Engine, reply: @escaping Reply)
  {
    let mailboxes = engine.services.mailboxes
    if let router = engine.router {
      return mailboxes.post(to: home.executor) {
        KeyCollector(router, home, reply).fetch(stream.shards.map { ($0, .zero) })
      }
    }
    let shards = stream.shards.filter { $0.tail > .zero }
    guard !shards.isEmpty else { return reply(.success([])) }
    let all = JoinAll<Result<KeyLog, AppendError>>(shards.count) { results in
      if let error = results.compactMap(\.failure).first { return reply(.failure(error)) }
      reply(.success(results.compactMap { try? $0.get() }))
    }
    for (index, shard) in shards.enumerated() {
      mailboxes.post(to: shard.executor) {
        engine.owner(of: shard).rememberedKeys { all.finish(index, $0) }
      }
    }
  }

  private init(_ router: ShardRouter, _ home: Shard, _ reply: @escaping Reply) {
    (self.router, self.home, self.reply) = (router, home, reply)
    logs = Array(repeating: KeyLog(), count: home.shardCount)
  }

  private func fetch(_ pages: [(shard: Shard, next: Offset)]) {
    callsInFlight = pages.count
    let collector = Confined(self, to: home.executor)
    for (shard, next) in pages {
      let request = KeyPage.Request(home: home.index, from: next)
      router.rememberedKeys(of: shard, request, on: home.executor) {
        collector.value.received($0, from: shard)
      }
    }
  }

  private func received(_ result: Result<KeyPage, AppendError>, from shard: Shard) {
    switch result {
    case .failure(let error): failure = error
    case .success(let page):
      logs[shard.index].append(
        page.keys.numbers, of: page.keys, home: home.index, of: home.shardCount)
      if let next = page.next { unfinished.append((shard, next)) }
    }
    callsInFlight -= 1
    guard callsInFlight == 0 else { return }
    if let failure { return reply(.failure(failure)) }
    guard let page = unfinished.popLast() else { return reply(.success(logs)) }
    // A local owner replies immediately, so the timer lets the event loop serve its connections between pages.
    let collector = Confined(self, to: home.executor)
    home.executor.schedule(after: .milliseconds(1)) { collector.value.fetch([page]) }
  }
}
