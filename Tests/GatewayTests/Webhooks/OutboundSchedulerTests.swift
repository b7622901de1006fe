// Compares the outbound scheduler with a simple model under random schedules.
import Engine
import NIOCore
import Samples
import Testing
import Wire

@testable import Gateway
@testable import HTTPTransport

private func calls(_ count: Int, origins: Int, on executor: any Executor) throws -> [OutboundCall] {
  let targets = try (0..<origins).map { try OutboundTarget(url: "http://host\($0).example/") }
  return (0..<count).map { number in
    OutboundCall(
      OutboundRequest(
        to: targets[number % origins], headers: OutboundHeaders(), body: ByteBuffer(),
        timeout: .seconds(1)), executor, { _ in })
  }
}

@Suite struct OutboundSchedulerTests {
  @Test(arguments: seeds(from: 1))
  func `every request starts once or is withdrawn, and the limits hold`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let executor = ThreadExecutor(name: "scheduler")
    defer { executor.stop() }
    let callsMax = 1 + random.below(8)
    let perOriginMax = 1 + random.below(4)
    let waitingMax = random.below(40)
    var scheduler = OutboundScheduler(
      callsMax: callsMax, callsPerOriginMax: perOriginMax, waitingMax: waitingMax)
    var arriving = try calls(3000, origins: 1 + random.below(5), on: executor)
    var running: [OutboundCall] = []
    var waiting: [OutboundCall] = []
    while !arriving.isEmpty || !running.isEmpty || !waiting.isEmpty {
      switch random.below(5) {
      case 0, 1:
        guard let call = arriving.popLast() else { continue }
        switch scheduler.arrive(call) {
        case .start: running.append(call)
        case .wait: waiting.append(call)
        case .busy: #expect(waiting.count == waitingMax)
        }
      case 2 where !waiting.isEmpty && random.oneIn(4):
        let call = waiting.remove(at: random.below(waiting.count))
        let (first, second) = (scheduler.withdraw(call), scheduler.withdraw(call))
        #expect(first && !second)
      default:
        guard !running.isEmpty else { continue }
        scheduler.ended(running.remove(at: random.below(running.count)))
        while let call = scheduler.next() {
          let index = try #require(waiting.firstIndex { $0 === call })
          // Requests to one origin start in arrival order.
          let origin = call.request.target.origin
          #expect(!waiting[..<index].contains { $0.request.target.origin == origin })
          waiting.remove(at: index)
          running.append(call)
        }
        // No request waits while it could run.
        for call in waiting where running.count < callsMax {
          let origin = call.request.target.origin
          #expect(running.count { $0.request.target.origin == origin } == perOriginMax)
        }
      }
      #expect(running.count <= callsMax)
      for call in running {
        let origin = call.request.target.origin
        #expect(running.count { $0.request.target.origin == origin } <= perOriginMax)
      }
      #expect(scheduler.inFlight == running.count && scheduler.waiting == waiting.count)
    }
  }

  @Test func `origins are served round-robin regardless of their queue lengths`() throws {
    let executor = ThreadExecutor(name: "scheduler")
    defer { executor.stop() }
    var scheduler = OutboundScheduler(callsMax: 1, callsPerOriginMax: 1, waitingMax: 1000)
    let all = try calls(300, origins: 3, on: executor)
    let first = scheduler.arrive(all[0])
    #expect(first == .start)
    // Queue 99 requests for the first origin, then one for each of the others.
    for call in all[1...] where call.request.target.origin == all[0].request.target.origin {
      let arrival = scheduler.arrive(call)
      #expect(arrival == .wait)
    }
    for call in [all[1], all[2]] {
      let arrival = scheduler.arrive(call)
      #expect(arrival == .wait)
    }
    var running = all[0]
    var order: [String] = []
    for _ in 0..<4 {
      scheduler.ended(running)
      let next = scheduler.next()
      running = try #require(next)
      order.append(running.request.target.host)
    }
    #expect(Set(order.prefix(3)) == ["host0.example", "host1.example", "host2.example"])
  }

  @Test func `withdrawing all queued requests leaves running ones intact`() throws {
    let executor = ThreadExecutor(name: "scheduler")
    defer { executor.stop() }
    var scheduler = OutboundScheduler(callsMax: 2, callsPerOriginMax: 1, waitingMax: 100)
    let all = try calls(20, origins: 4, on: executor)
    let started = all.filter { scheduler.arrive($0) == .start }
    #expect(started.count == 2)
    let waiting = scheduler.withdrawAll()
    #expect(waiting.count == 18)
    for call in started { scheduler.ended(call) }
    let next = scheduler.next()
    #expect(next == nil)
    #expect(scheduler.inFlight == 0 && scheduler.waiting == 0)
  }
}
