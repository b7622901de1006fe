// Seeded tests in which several nodes change the same catalog keys while responses are lost and messages are delayed.
import Engine
import Samples
import Synchronization
import Testing
import Wire

@Suite struct MetaClientTests {
  /// A change that a node attempted, and its result.
  private struct Deed: Sendable {
    var node: Int
    var key: String
    /// Nil for a deletion.
    var text: String?
    var result: Result<Revision, MetaError>
  }

  private final class Play: Sendable {
    let turns = Turns()
    let log: UnreliableLog
    let stores = Mutex<[Int: JetStreamMeta]>([:])
    let deeds = Mutex<[Deed]>([])
    let random: Mutex<Random>
    let places: [TurnExecutor]

    init(seed: UInt64) {
      let turns = turns
      log = UnreliableLog(seed: seed, on: turns.executor("server"))
      random = Mutex(Random(seed: seed &+ 1))
      places = (0..<3).map { turns.executor("node \($0)") }
      for (node, place) in places.enumerated() {
        JetStreamMeta.open(log, on: place, random: Random(seed: seed &+ 100 &+ UInt64(node))) {
          if case .success(let store) = $0 { self.stores.withLock { $0[node] = store } }
        }
      }
    }

    func below(_ bound: Int) -> Int { random.withLock { $0.below(bound) } }

    /// Reads a key on one node and changes it conditionally. Calls `then` once the result is known.
    func act(_ node: Int, _ round: Int, then: @escaping @Sendable () -> Void) {
      let key = "k\(below(2))"
      let text = below(4) == 0 ? nil : "\(node) \(round)"
      let store = stores.withLock { $0[node]! }
      let place = places[node]
      let before = log.last("meta.b.\(key)")?.sequence ?? 0
      let givenUp = givenUpChanges(of: node, key)
      store.get("b", key, on: place) { [self] got in
        guard case .success(let record) = got else { return then() }
        let seen = record?.revision.rawValue ?? log.last("meta.b.\(key)")?.sequence ?? 0
        #expect(seen >= before, "an older value than one that was acknowledged")
        // The read has resolved all changes whose outcome was unknown when it began.
        let landed = Set(log.history.map(\.text))
        let lost = givenUp.filter { !landed.contains($0) }
        hopeless.withLock { $0.formUnion(lost) }
        let condition = record.map { MetaCondition.at($0.revision) } ?? .absent
        let finish = { @Sendable (result: Result<Revision, MetaError>) in
          let deed = Deed(node: node, key: key, text: text, result: result)
          self.deeds.withLock { $0.append(deed) }
          then()
        }
        if let text {
          store.put("b", key, Array(text.utf8), if: condition, on: place, reply: finish)
        } else {
          store.delete("b", key, if: condition, on: place) {
            finish($0.map { _ in Revision(0) })
          }
        }
      }
    }

    /// Values that must never be appended from now on.
    let hopeless = Mutex<Set<String>>([])

    private func givenUpChanges(of node: Int, _ key: String) -> [String] {
      deeds.withLock { deeds in
        deeds.compactMap { deed in
          guard deed.node == node, deed.key == key, case .failure(.undecided) = deed.result else {
            return nil
          }
          return deed.text
        }
      }
    }

    func live(_ node: Int, rounds: Int) {
      guard rounds > 0 else { return }
      act(node, rounds) { [self] in
        _ = places[node].schedule(after: .milliseconds(below(3000))) {
          self.live(node, rounds: rounds - 1)
        }
      }
    }
  }

  @Test(arguments: seeds(40))
  func `each is told the truth about its changes`(seed: UInt64) throws {
    let play = Play(seed: seed)
    play.turns.run()
    play.turns.advance(by: .seconds(60))
    try #require(play.stores.withLock { $0.count } == 3)
    play.log.setFaults(inTen: seed % 2 == 0 ? 3 : 7)
    for node in 0..<3 { play.turns.on(play.places[node]) { play.live(node, rounds: 30) } }
    play.turns.advance(by: .seconds(3600))
    let landed = Set(play.log.history.map(\.text))
    let deeds = play.deeds.withLock { $0 }
    #expect(deeds.count > 20)
    for deed in deeds {
      guard let text = deed.text else { continue }
      switch deed.result {
      case .success(let revision):
        #expect(play.log.history[Int(revision.rawValue) - 1].text == text)
      case .failure(.undecided): break
      case .failure: #expect(!landed.contains(text), "\(deed)")
      }
    }
    #expect(play.hopeless.withLock { $0 }.isDisjoint(with: landed))
    // All nodes must converge on the same contents.
    let known = try play.stores.withLock { stores in try (0..<3).map { try stores[$0]!.list("b") } }
    #expect(known[0] == known[1] && known[1] == known[2])
    for key in ["k0", "k1"] {
      let last = play.log.last("meta.b.\(key)").flatMap { $0.isRemoval ? nil : $0.sequence }
      #expect(known[0].first { $0.key == key }?.revision.rawValue == last)
    }
  }
}

extension LoggedMessage {
  fileprivate var text: String { String(buffer: payload) }
}
