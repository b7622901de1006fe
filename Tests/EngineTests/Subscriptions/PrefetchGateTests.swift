// Fetching what can only wait: judged by what consumers take, slowed down, never stopped.
import Testing

@testable import Engine

struct PrefetchGateTests {
  private func allowsFetch(_ prefetch: inout PrefetchGate, at time: Duration) -> Bool {
    prefetch.allows(time)
  }

  @Test func `as long as an eighth of what comes is taken at once, fetching goes on`() {
    var prefetch = PrefetchGate()
    for _ in 0..<100 {
      prefetch.learn(offered: 256, taken: 32)
      #expect(allowsFetch(&prefetch, at: .zero))
    }
    #expect(prefetch.resumesAt == nil)
  }

  @Test func `when nearly all waits it pauses, goes on for once, and pauses again`() {
    var prefetch = PrefetchGate()
    prefetch.learn(offered: 256, taken: 31)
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

  @Test func `what is taken again counts again`() {
    var prefetch = PrefetchGate()
    prefetch.learn(offered: 256, taken: 0)
    #expect(!allowsFetch(&prefetch, at: .zero))
    prefetch.learn(offered: 256, taken: 200)
    #expect(allowsFetch(&prefetch, at: .zero))
  }

  @Test func `of many small records it keeps about what was asked for, for a while`() throws {
    let bench = try EngineBench()
    try bench.stream("s")
    let subscription = try bench.subscription("sub", "s")
    for _ in 0..<20 { try bench.append((0..<1000).map(String.init), to: "s") }
    func kept() throws -> (slots: Int, bytes: Int) {
      let owner = Box<(slots: Int, bytes: Int)>()
      bench.turns.on(subscription.journal.executor) {
        guard let found = subscription.local.owner as? SubscriptionOwner else { return }
        owner.set((found.core!.cursors[0].slots.count, found.cachedChunks!.byteCount))
      }
      return try #require(owner.value)
    }
    #expect(try bench.pull("sub", max: 1).map(\.value) == ["0"])
    #expect(try kept().slots <= 128)
    #expect(try kept().bytes > 0)
    bench.turns.advance(by: .seconds(6))
    #expect(try kept().bytes == 0)
    #expect(try bench.pull("sub", max: 900).map(\.value) == (1..<901).map(String.init))
    var next = 901
    while next < 20_000 {
      let messages = try bench.pull("sub", max: 1000)
      #expect(messages.first?.value == String(next % 1000))
      try bench.ack("sub", messages)
      next += messages.count
    }
  }

  @Test func `a key that is stuck does not stop the others, however much of it there is`() throws {
    var settings = EngineSettings()
    settings.subscriptions.shelfBytes = 64 << 10
    let bench = try EngineBench(settings: settings)
    try bench.stream("s")
    try bench.subscription("sub", "s")
    let filler = String(repeating: "x", count: 1000)
    try bench.append(["first"], key: "stuck", to: "s")
    for _ in 0..<20 { try bench.append((0..<100).map { "\($0)\(filler)" }, key: "stuck", to: "s") }
    try bench.append(["other"], key: "free", to: "s")
    #expect(try bench.pull("sub", max: 1).map(\.value) == ["first"])
    let waiting = try bench.beginPull("sub", wait: .seconds(20))
    bench.turns.advance(by: .seconds(10))
    #expect(try waiting.value?.get().messages.map(\.value) == ["other"])
  }
}
