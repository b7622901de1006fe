// Tests the messages between the server and its workers, and the scheduling of filters.
import Glibc
import NIOCore
import Testing
import Wire

@testable import SQL

private func job(_ key: Int, range: Range<Offset>? = nil, projects: Bool = false) -> FilterJob {
  FilterJob(
    kind: .evaluate, spec: ByteBuffer(), key: key, hasProjection: projects,
    batch: range.map { ScanBatch(shard: 0, chunk: FrameChunk(emptyAt: .zero), range: $0) },
    reply: { _ in })
}

@Suite struct WorkerProtocolTests {
  private func withSockets(
    _ body: (inout MessageSocket, inout MessageSocket) throws -> Void
  ) throws {
    var ends: [CInt] = [-1, -1]
    let type = CInt(SOCK_STREAM.rawValue | SOCK_NONBLOCK.rawValue)
    try #require(socketpair(AF_UNIX, type, 0, &ends) == 0)
    defer { for end in ends { close(end) } }
    var sender = MessageSocket(ends[0], bodyBytesMax: 0)
    var receiver = MessageSocket(ends[1], bodyBytesMax: 1 << 20)
    try body(&sender, &receiver)
  }

  @Test(arguments: 0..<UInt64(10))
  func `messages of any size arrive complete and in order`(seed: UInt64) throws {
    var random = Random(seed: seed)
    try withSockets { sender, receiver in
      var expected: [ByteBuffer] = []
      var received: [ByteBuffer] = []
      for _ in 0..<60 {
        let parts = (0...Int.random(in: 0...2, using: &random)).map { _ in
          ByteBuffer(
            repeating: .random(in: 0...255, using: &random),
            count: .random(in: 0..<1 << Int.random(in: 0...18, using: &random), using: &random))
        }
        sender.enqueue(WorkerMessage(.rows) { $0 = parts[0] }, attachments: Array(parts[1...]))
        expected.append(parts.reduce(into: ByteBuffer()) { $0.writeImmutableBuffer($1) })
        if Bool.random(using: &random) { sender.flush() }
        if let message = try receiver.receive() { received.append(message.body) }
      }
      while sender.hasUnsentBytes {
        sender.flush()
        while let message = try receiver.receive() { received.append(message.body) }
      }
      while let message = try receiver.receive() { received.append(message.body) }
      #expect(received == expected)
    }
  }

  @Test(arguments: [[200, 0, 0, 0, 0], [7, 1, 0, 16, 0]] as [[UInt8]])
  func `an unknown kind or an excessive length is rejected`(header: [UInt8]) throws {
    try withSockets { sender, receiver in
      #expect(write(sender.descriptor, header, header.count) == header.count)
      #expect(throws: MessageFailure.malformed) { try receiver.receive() }
    }
  }

  @Test func `a corrupt response is decoded or rejected, and never traps`() throws {
    var result = FilterResult(end: Offset(9))
    result.matches = [.init(offset: Offset(2), value: ByteBuffer(string: "{}"))]
    result.failures = [.init(offset: Offset(3), message: "overflow")]
    result.fields.fields["total"] = .init()
    result.equalities = [
      .key: [.text([97])], .header("h"): [], .member(["a", "b"]): [.integer(1), .integer(.max)],
    ]
    var encoded = ByteBuffer()
    encoded.put(result)
    encoded.put(TableScan(id: 1, stream: "orders"))
    var rejected = 0
    for index in 0..<encoded.readableBytes {
      for byte: UInt8 in [0, 2, 0x7f, 0xff] {
        var corrupt = encoded
        corrupt.setInteger(byte, at: index)
        do {
          let decoded: FilterResult = try corrupt.take()
          _ = FilterSupervisor.isValid(
            decoded, for: job(0, range: .zero..<Offset(9), projects: true))
          _ = try corrupt.take(TableScan.self)
        } catch {
          rejected += 1
        }
      }
    }
    #expect(rejected > 0)
    let decoded: FilterResult = try encoded.take()
    #expect(decoded.fields == result.fields && decoded.equalities == result.equalities)
  }

  @Test func `a result must stay within its request`() {
    func isValid(end: UInt64, _ matches: [UInt64], failures: [UInt64] = [], value: String? = "{}")
      -> Bool
    {
      var result = FilterResult(end: Offset(end))
      result.matches = matches.map {
        .init(offset: Offset($0), value: value.map { ByteBuffer(string: $0) })
      }
      result.failures = failures.map { .init(offset: Offset($0), message: "") }
      return FilterSupervisor.isValid(
        result, for: job(0, range: Offset(5)..<Offset(9), projects: true))
    }
    #expect(isValid(end: 9, [5, 7], failures: [6, 8]))
    #expect(!isValid(end: 5, []) && !isValid(end: 10, []))
    #expect(!isValid(end: 8, [4]) && !isValid(end: 8, [8]) && !isValid(end: 8, [], failures: [8]))
    #expect(!isValid(end: 9, [7, 6]) && !isValid(end: 9, [6], failures: [6]))
    #expect(!isValid(end: 9, [6], value: nil) && !isValid(end: 9, [6], value: "{\n}"))
  }
}

@Suite struct FilterQueueTests {
  @Test func `a filter with many jobs takes turns with the others`() {
    var queue = FilterQueue(workersMax: 1)
    for key in [1, 2] { queue.record(.low, of: key) }
    for key in [1, 1, 1, 2] { _ = queue.add(job(key)) }
    #expect(queue.take()?.jobs.map(\.key) == [1, 2, 1, 1])
  }

  @Test func `only a filter that kills workers has a short backlog`() {
    var queue = FilterQueue(workersMax: 4)
    queue.record(.fatal, of: 1)
    queue.record(.high, of: 2)
    let accepted = [1, 2].map { key in (0..<100).count { _ in queue.add(job(key)) } }
    #expect(accepted == [FilterQueue.fatalJobsMax, 100])
  }

  @Test(arguments: 0..<UInt64(10))
  func `every job runs once, and one worker stays free for cheap filters`(seed: UInt64) {
    var random = Random(seed: seed)
    var queue = FilterQueue(workersMax: 4)
    var running: [FilterQueue.Work] = []
    var unanswered = 0
    for step in 0..<5000 where step < 500 || unanswered > 0 {
      if step < 500, queue.add(job(.random(in: 0..<40, using: &random))) { unanswered += 1 }
      while running.count < 4, let work = queue.take() { running.append(work) }
      #expect(running.count { $0.tier != .cheap } <= 3)
      #expect(running.count { $0.tier == .expensive } <= 2)
      guard Bool.random(using: &random), !running.isEmpty else { continue }
      var work = running.remove(at: .random(in: running.indices, using: &random))
      for _ in 0..<Int.random(in: 0...work.jobs.count, using: &random) {
        let cost: FilterQueue.Cost = Bool.random(using: &random) ? .low : .high
        queue.record(cost, of: work.jobs.removeFirst().key)
        unanswered -= 1
      }
      queue.finish(work)
    }
    #expect(unanswered == 0 && queue.count == 0 && running.isEmpty)
  }
}
