// Tests that prefetching slows down, but never stops, when most fetched records are blocked by their keys.
import Testing

@testable import Engine
@testable import EngineCore
@testable import SubscriptionRuntime

struct PrefetchGateTests {
  private func allowsFetch(_ prefetch: inout PrefetchGate, at time: Duration) -> Bool {
    prefetch.allows(time)
  }

  @Test func `fetching continues while an eighth of the scanned records is leased`() {
    var prefetch = PrefetchGate()
    for _ in 0..<100 {
      prefetch.observe(scanned: 256, leased: 32)
      #expect(allowsFetch(&prefetch, at: .zero))
    }
    #expect(prefetch.resumesAt == nil)
  }

  @Test func `when most records are blocked, one fetch is allowed after each pause`() {
    var prefetch = PrefetchGate()
    prefetch.observe(scanned: 256, leased: 31)
    #expect(!allowsFetch(&prefetch, at: .seconds(1)))
    #expect(!allowsFetch(&prefetch, at: .seconds(1) + .milliseconds(49)))
    #expect(prefetch.resumesAt == .seconds(1) + .milliseconds(50))
    prefetch.tick(.seconds(1) + .milliseconds(49))
    #expect(!allowsFetch(&prefetch, at: .seconds(1) + .milliseconds(49)))
    prefetch.tick(.seconds(1) + .milliseconds(50))
    #expect(prefetch.resumesAt == nil)
    #expect(allowsFetch(&prefetch, at: .seconds(1) + .milliseconds(50)))
    #expect(!allowsFetch(&prefetch, at: .seconds(1) + .milliseconds(51)))
  }

  @Test func `fetching resumes when records are leased again`() {
    var prefetch = PrefetchGate()
    prefetch.observe(scanned: 256, leased: 0)
    #expect(!allowsFetch(&prefetch, at: .zero))
    prefetch.observe(scanned: 256, leased: 200)
    #expect(allowsFetch(&prefetch, at: .zero))
  }

  @Test func `a small pull keeps few records in memory, and the cache expires`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    for _ in 0..<20 { try fixture.append((0..<1000).map(String.init), to: "s") }
    func kept() throws -> (slots: Int, bytes: Int) {
      let owner = Box<(slots: Int, bytes: Int)>()
      fixture.scheduler.on(subscription.journal.executor) {
        guard let found = (subscription.local.owner as? SubscriptionOwner)?.active?.session else {
          return
        }
        owner.set((found.dispatcher.scheduler.cursors[0].slots.capacity, found.cache.byteCount))
      }
      return try #require(owner.value)
    }
    #expect(try fixture.pull("sub", max: 1).map(\.value) == ["0"])
    #expect(try kept().slots <= 128)
    #expect(try kept().bytes > 0)
    fixture.scheduler.advance(by: .seconds(6))
    #expect(try kept().bytes == 0)
    #expect(try fixture.pull("sub", max: 900).map(\.value) == (1..<901).map(String.init))
    var next = 901
    while next < 20_000 {
      let messages = try fixture.pull("sub", max: 1000)
      #expect(messages.first?.value == String(next % 1000))
      try fixture.ack("sub", messages)
      next += messages.count
    }
  }

  @Test func `a blocked key with a large backlog does not stop other keys`() throws {
    var settings = EngineSettings()
    settings.subscriptions.shelfBytes = 64 << 10
    let fixture = try EngineFixture(settings: settings)
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    let filler = String(repeating: "x", count: 1000)
    try fixture.append(["first"], key: "stuck", to: "s")
    for _ in 0..<20 {
      try fixture.append((0..<100).map { "\($0)\(filler)" }, key: "stuck", to: "s")
    }
    try fixture.append(["other"], key: "free", to: "s")
    #expect(try fixture.pull("sub", max: 1).map(\.value) == ["first"])
    let waiting = try fixture.beginPull("sub", wait: .seconds(20))
    fixture.scheduler.advance(by: .seconds(10))
    #expect(try waiting.value?.get().messages.map(\.value) == ["other"])
  }
}
