// Tests the deadline of idle streams, and the name list under the churn of short streams.
import Testing
import Wire

@testable import Engine
@testable import EngineCore

@Suite struct `Short streams` {
  @Test func `never expire before a use that a restart forgot`() {
    var random = Random(seed: 30)
    for _ in 0..<2000 {
      let ttl = Duration.seconds(1 + random.below(3000))
      let restart = Duration.seconds(random.below(5000))
      // A later use would have rewritten `used_at`, which is 0.
      let interval = IdleDeadline.renewalInterval(ttl: ttl) ?? restart
      let lostUse = min(restart, interval) * random.below(101) / 100
      let deadline = IdleDeadline(ttl: ttl, lastUse: nil, storedUse: .zero, forgottenAt: restart)
      #expect(deadline.time >= lostUse + ttl)
      #expect(deadline.time <= max(interval + ttl, restart + IdleDeadline.grace))
    }
  }

  @Test func `are listed in order while thousands come and go`() {
    var random = Random(seed: 30)
    var (list, model) = (NameList(), Set<String>())
    for step in 0..<12_000 {
      let name = String(random.below(2000))
      if step < 4000 || random.oneIn(20) {
        list.insert(name)
        model.insert(name)
      } else {
        list.remove(name)
        model.remove(name)
      }
      guard step % 500 == 0 else { continue }
      let (prefix, limit) = (random.oneIn(2) ? "" : "1", random.below(1500))
      let expected = model.filter { $0.hasPrefix(prefix) && $0 > name }.sorted().prefix(limit)
      #expect(list.page(prefix: prefix, after: name, limit: limit) == Array(expected))
    }
  }
}
