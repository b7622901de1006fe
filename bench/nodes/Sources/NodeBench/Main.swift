// Measures peer calls between two event loops: calls per second, and the throughput of large responses.
import Engine
import Gateway
import Glibc
import Logging
import NIOCore
import NIOPosix
import Wire

/// Echoes each message, except that it responds to "bytes N" with N bytes.
final class Echo: PeerHost {
  private let large = ByteBuffer(repeating: 98, count: 1 << 20)

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    guard message.getInteger(at: 0, as: UInt8.self) == UInt8(ascii: "b") else {
      return reply(message)
    }
    let count = Int(String(buffer: message).dropFirst(6)) ?? 0
    reply(large.getSlice(at: 0, length: count)!)
  }

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    send(nil)
    return PeerStream {}
  }
}

/// Keeps `inFlight` calls in flight until `total` have completed. It is confined to one event loop.
final class Round {
  private let peers: PeerClients
  private let executor: EventLoopExecutor
  private let message: ByteBuffer
  private var left: Int
  private var open = 0
  private let done: (ContinuousClock.Instant) -> Void

  init(
    _ peers: PeerClients, on executor: EventLoopExecutor, _ message: ByteBuffer, total: Int,
    done: @escaping (ContinuousClock.Instant) -> Void
  ) {
    self.peers = peers
    self.executor = executor
    self.message = message
    left = total
    self.done = done
  }

  func run(inFlight: Int) {
    for _ in 0..<inFlight { next() }
  }

  private func next() {
    guard left > 0 else { return }
    left -= 1
    open += 1
    let round = Confined(self, to: executor)
    peers.call(NodeID("two"), message, within: .seconds(30), on: executor) { result in
      guard case .success = result else { fatalError("\(result)") }
      round.value.answered()
    }
  }

  private func answered() {
    open -= 1
    next()
    if open == 0 { done(ContinuousClock.now) }
  }
}

@main
struct NodeBench {
  static func main() async throws {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 2)
    let lanes = group.makeIterator().map(EventLoopExecutor.init)
    let engine = try await openEngine(lanes[1])
    let logger = Logger(label: "bench")
    let gateway = Gateway(
      engine: engine, configuration: GatewayConfiguration(), clock: SystemTime(), logger: logger,
      otherMetrics: { [] })
    var configuration = HTTPServer.Configuration(host: "127.0.0.1", port: 0, logger: logger)
    configuration.admit = { gateway.admit($0, contentLength: $1, origin: $2) }
    let server = try await HTTPServer.start(configuration, on: lanes[1].eventLoop) {
      gateway.handler(on: $0, executor: lanes[1])
    }
    gateway.attach(server)
    let secret = PeerSecret(clusterKeys: [SecretBytes.generate(count: 32)])
    gateway.attach(
      peers: PeerClients(as: NodeID("two"), secret: secret, on: [lanes[1]], logger: logger),
      host: Echo(), home: { _ in .here })
    let peers = PeerClients(as: NodeID("one"), secret: secret, on: [lanes[0]], logger: logger)
    peers.know([NodeID("two"): PeerAddress(host: "127.0.0.1", port: server.port, isTLS: false)])

    // A number on the command line overrides the number of calls.
    let calls = CommandLine.arguments.dropFirst().lazy.compactMap { Int($0) }.first ?? 200_000
    for _ in 0..<3 {
      for bytes in [100, 1024] {
        let message = ByteBuffer(repeating: 97, count: bytes)
        let seconds = try await measure(peers, lanes[0], message, total: calls, inFlight: 64)
        print("\(bytes) B, 64 in flight: \(Int(Double(calls) / seconds)) calls/s")
      }
      let total = calls / 25
      let seconds = try await measure(
        peers, lanes[0], ByteBuffer(string: "bytes \(256 << 10)"), total: total, inFlight: 8)
      print("256 KiB answers, 8 in flight: \(Int(Double(total) * 0.262144 / seconds)) MB/s")
    }
    if CommandLine.arguments.contains("--stay") {
      print("http://127.0.0.1:\(server.port)")
      fflush(nil)
      _ = readLine()
    }
  }

  private static func measure(
    _ peers: PeerClients, _ executor: EventLoopExecutor, _ message: ByteBuffer, total: Int,
    inFlight: Int
  ) async throws -> Double {
    let begun = ContinuousClock.now
    let ended = await withCheckedContinuation { continuation in
      executor.execute {
        Round(peers, on: executor, message, total: total) { continuation.resume(returning: $0) }
          .run(inFlight: inFlight)
      }
    }
    return (ended - begun) / .seconds(1)
  }

  /// Opens an Engine on an empty temporary directory. The benchmark appends nothing.
  private static func openEngine(_ lane: EventLoopExecutor) async throws -> Engine {
    var template = Array("/tmp/millrace-bench-XXXXXX".utf8CString)
    guard mkdtemp(&template) != nil else { fatalError("no temporary directory") }
    let bytes = template.dropLast().map { UInt8(bitPattern: $0) }
    let directory = String(decoding: bytes, as: UTF8.self)
    let disk = try PosixDisk(directory, access: .exclusive)
    let meta = try SQLiteMeta(path: directory + "/catalog.db", on: ThreadExecutor(name: "catalog"))
    let contents = try CatalogContents.load(meta)
    var options = StoreOptions(salt: 7)
    options.walFileBytes = 2 << 20
    options.reserveBytes = 0
    let log = try EmbeddedStore.open(
      options: options, disk: disk, lanes: [lane], blocking: { ThreadExecutor(name: $0) },
      time: SystemTime(),
      checkpoints: { number throws(MetaError) in
        try SQLiteCheckpoint(path: "\(directory)/lanes/\(number)/checkpoint.db")
      }, liveShards: contents.liveShards)
    return try await withCheckedContinuation { continuation in
      Engine.open(
        contents, meta: meta, log: log, time: SystemTime(), lanes: [lane],
        settings: EngineSettings(), on: lane
      ) { continuation.resume(returning: $0) }
    }.get()
  }
}
