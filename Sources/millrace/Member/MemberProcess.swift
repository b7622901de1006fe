// Runs a standalone member on a single event loop on the main thread.
import Engine
import Gateway
import Glibc
import Logging
import Membership
import NIOCore
import NIOPosix

/// Confined to its event loop.
final class MemberProcess {
  static let superseded: CInt = 3

  private let start: MemberStart
  private let loop: any EventLoop
  private var driver: MemberDriver!
  private var output: LineOutput!
  private var keeper: SnapshotKeeper?
  private let keys: KeyWatch?
  private var pages: StatusPages?
  private var isLeaving = false
  private var memory = ProcessMemory()
  /// The time since startup or the last event.
  private var secondsQuiet = 0

  /// Runs the member on this thread until the process exits.
  static func run(_ start: MemberStart) -> Never {
    fillStandardDescriptors()
    let requests = Signals.pipe()
    ProcessMemory.useOneArena()
    MultiThreadedEventLoopGroup.withCurrentThreadAsEventLoop { loop in
      let process = MemberProcess(start, on: loop)
      process.listen(to: requests)
      process.begin()
    }
    preconditionFailure("a member's event loop must run until the process exits")
  }

  /// Opens any closed standard descriptor, so that a socket cannot get its number and receive the output.
  private static func fillStandardDescriptors() {
    for descriptor in STDIN_FILENO...STDERR_FILENO where fcntl(descriptor, F_GETFD) < 0 {
      _ = open("/dev/null", O_RDWR)
    }
  }

  private init(_ start: MemberStart, on loop: any EventLoop) {
    self.start = start
    self.loop = loop
    keys = start.keyFile.map { KeyWatch($0, logger: start.logger) }
    output = LineOutput(
      STDOUT_FILENO, on: loop, lost: { EventLines.lost($0, at: SystemTime().now) },
      closed: { [unowned self] in
        leave(because: "standard output was closed by its reader")
      })
  }

  private func begin() {
    guard let http = start.settings.http else { return beginMember(http: nil) }
    let process = NIOLoopBound(self, eventLoop: loop)
    let loop = loop
    var configuration = HTTPServer.Configuration(
      host: http.host, port: http.port, logger: start.logger)
    configuration.limits.connectionsMax = 64
    configuration.limits.bodyBytesMax = 4096
    configuration.isBulk = { _ in false }
    Task {
      do {
        let server = try await HTTPServer.start(configuration, on: loop) { _ in
          { exchange in process.value.handle(exchange) }
        }
        loop.execute { process.value.beginMember(http: server.address) }
      } catch {
        Console.error("millrace: \(StartFailure.listening(flag: "--http", on: http, error))\n")
        _exit(EXIT_FAILURE)
      }
    }
  }

  private func beginMember(http: SocketAddress?) {
    let logger = start.logger
    if let file = start.state?.file {
      keeper = SnapshotKeeper(file, written: start.setup.firstSnapshot, on: loop, logger: logger)
    }
    do throws(SocketFailure) {
      let sockets = try BoundSockets(start.bind)
      let address = sockets.address
      logAddress(address, http)
      driver = MemberDriver(
        start.setup, sockets: sockets, on: loop, logger: logger,
        hooks: MemberHooks(
          event: { [unowned self] in report($0) }, persist: { [unowned self] in keeper?.keep($0) },
          stopped: { [unowned self] in stopped($0) }))
    } catch {
      Console.error("millrace: \(StartFailure(error, bind: start.settings.bind))\n")
      _exit(EXIT_FAILURE)
    }
    if let http {
      pages = MemberPages.make(for: driver, loopbackHostsOnly: http.isLoopback)
      if !http.isLoopback {
        logger.warning(
          "any client that can reach this address can read the cluster's member list",
          metadata: ["http": "\(http.description)"])
      }
    }
    tick()
  }

  private func logAddress(_ address: SocketAddress, _ http: SocketAddress?) {
    let host = ListenAddress(host: address.ipAddress ?? "", port: address.port ?? 0)
    var metadata: Logger.Metadata = [
      "id": "\(start.setup.id)", "address": "\(host)", "generation": "\(start.setup.generation)",
      "keys": "\(start.setup.keyring.map { $0.ids.map(\.description) } ?? [])",
    ]
    if let http {
      let host = ListenAddress(host: http.ipAddress ?? "", port: http.port ?? 0)
      metadata["http"] = "http://\(host)"
    }
    start.logger.notice("listening", metadata: metadata)
    if start.setup.keyring == nil, !address.isLoopback {
      start.logger.warning(
        """
        no key is configured: any host that can reach this address can change the member list; set \
        --key-file
        """)
    }
  }

  private func handle(_ exchange: any Exchange) {
    if let pages { return pages.handle(exchange) }
    // The request arrived before the gossip sockets were bound.
    _ = exchange.respond(503, Headers([("retry-after", "1")]), nil)
  }

  // MARK: Events

  private func report(_ event: Event) {
    secondsQuiet = 0
    output.write(EventLines.line(event, own: start.setup.id, at: SystemTime().now))
    if case .superseded(let claim, let endpoint) = event {
      start.logger.error(
        """
        a newer process is using this member's name, so this process is exiting. Give each member \
        a unique name (--id). If the member was moved, this is the old instance
        """,
        metadata: [
          "id": "\(start.setup.id)", "other": "\(endpoint)",
          "other_generation": "\(claim.generation)",
        ])
    }
  }

  private func stopped(_ reason: StopReason) {
    keeper?.flush()
    // Wait briefly for the last output to pass through the loop. Use `_exit`, because the destructors that `exit` runs
    // race with Swift's other threads, which crashed about one process in 25.
    loop.assumeIsolated().scheduleTask(in: .milliseconds(50)) {
      _exit(reason == .superseded ? Self.superseded : EXIT_SUCCESS)
    }
  }

  private func leave(because reason: String) {
    guard !isLeaving else { return }
    isLeaving = true
    start.logger.notice("leaving", metadata: ["reason": "\(reason)"])
    guard let driver else { _exit(EXIT_SUCCESS) }
    driver.perform(.leave)
  }

  // MARK: Signals and files

  private func listen(to requests: CInt) {
    let reader = NIOLoopBound(
      SignalReader { [unowned self] request in
        switch request {
        case .stop: leave(because: "received a stop signal")
        case .reload: reload()
        }
      }, eventLoop: loop)
    NIOPipeBootstrap(group: loop)
      .channelInitializer { channel in
        channel.eventLoop.makeCompletedFuture {
          try channel.pipeline.syncOperations.addHandler(reader.value)
        }
      }
      .takingOwnershipOfDescriptor(input: requests)
      .whenFailure { preconditionFailure("cannot listen for signals: \($0)") }
  }

  /// Runs the periodic checks, once a second.
  private func tick() {
    output.check()
    secondsQuiet += 1
    if secondsQuiet == ProcessMemory.quietSeconds { memory.releasePages() }
    keys?.poll(driver)
    loop.assumeIsolated().scheduleTask(in: .seconds(1)) { self.tick() }
  }

  private func reload() {
    // Ignore a reload during startup.
    guard driver != nil else { return }
    keys?.read(driver)
    do throws(FlagError) {
      driver.perform(
        .setMetadata(
          try MemberSettings.metadata(
            start.settings.metadata, file: start.options.metadataFile)))
    } catch {
      start.logger.error(
        "cannot reload the metadata; keeping the current metadata", metadata: ["reason": "\(error)"]
      )
    }
  }
}

/// Reads signal numbers from the signal pipe.
private final class SignalReader: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer
  private let onRequest: (Signals.SignalRequest) -> Void
  private var counter = Signals.Counter()

  init(onRequest: @escaping (Signals.SignalRequest) -> Void) { self.onRequest = onRequest }

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    for byte in unwrapInboundIn(data).readableBytesView {
      if let request = counter.request(byte) { onRequest(request) }
    }
  }
}
