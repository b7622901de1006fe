// Manages a connector process from the server's side: its pipes, its guard and its exit.
import Glibc
import NIOCore
import NIOPosix

/// Confined to one event loop. The process ends when it exits, when `stop` is called, or when the server exits.
package final class ConnectorProcess {
  /// At this many unsent bytes, the writer should wait for `processBecameWritable`.
  static let unsentBytesHigh = 1 << 20
  static let unsentBytesLow = 256 << 10

  private static let readBytes = 256 << 10
  /// How long the remaining processes of a killed run can keep its pipes open.
  private static let pipeTime = TimeAmount.seconds(2)
  /// The timeout for the command that kills a container.
  private static let containerTime = Duration.seconds(10)

  private let eventLoop: any EventLoop
  private let plan: ProcessPlan
  private let host: ProcessHost
  /// Retained until the process has ended.
  private var client: (any ProcessClient)?
  private var folder: RunFolder?

  private var input: (any Channel)?
  private(set) var unsentBytes = 0
  private var isFull = false
  private var isInputEnding = false

  // Output that arrives while reading is paused waits in `held`, which is bounded by the pipe's capacity.
  private var output: (any Channel)?
  private var lines: LineSplitter
  private var held = CircularBuffer<ByteBuffer>()
  private var isPaused = false
  private var isDelivering = false

  private var errors: (any Channel)?
  private var errorLines = ErrorLineSplitter()

  // The socket to the guard. Each side detects the other's exit when it closes.
  private var controlSocket: (any Channel)?
  private var events = ByteBuffer()
  private var guardProcess: pid_t?
  private var program: pid_t?
  private var haveProcessesExited = false
  private var killContainer: [String] = []
  private var cause: ProcessEnd.Cause?
  private var wasStopped = false
  private var timers: [Scheduled<Void>] = []

  /// Starts `plan`. A failure is reported as `.notStarted`, always after this method has returned.
  ///
  /// This and all other methods must be called on `eventLoop`.
  static func start(
    _ plan: ProcessPlan, _ host: ProcessHost, client: any ProcessClient,
    on eventLoop: any EventLoop
  ) -> ConnectorProcess {
    let process = ConnectorProcess(plan, host, client: client, on: eventLoop)
    do {
      try process.start()
    } catch {
      process.cause = .notStarted(error.message)
      eventLoop.assumeIsolated().execute { process.endIfOver() }
    }
    return process
  }

  private init(
    _ plan: ProcessPlan, _ host: ProcessHost, client: any ProcessClient, on eventLoop: any EventLoop
  ) {
    eventLoop.preconditionInEventLoop()
    self.eventLoop = eventLoop
    self.plan = plan
    self.host = host
    self.client = client
    lines = LineSplitter(lineBytesMax: plan.lineBytesMax)
  }

  private func start() throws(SystemCallError) {
    let folder = try RunFolder(in: host.runs)
    defer { close(folder.lock) }
    let instructions: GuardInstructions
    let ends: SpawnedGuard
    do throws(SystemCallError) {
      instructions = try host.instructions(plan, in: folder)
      ends = try SpawnedGuard(
        host.guardCommand + [folder.path], environment: host.environment, lock: folder.lock)
    } catch {
      RunFolder.remove(folder.path)
      throw error
    }
    self.folder = folder
    guardProcess = ends.process
    killContainer = instructions.killContainer
    attach(ends)
    var bytes = ByteBuffer()
    instructions.write(to: &bytes)
    controlSocket?.writeAndFlush(bytes, promise: nil)
    if plan.limits.processors != nil, case .command = plan.program {
      eventLoop.assumeIsolated().execute {
        self.client?.process(
          self,
          receivedErrorLine:
            "the processors limit applies only to container images and is ignored for this command")
      }
    }
  }

  // MARK: - Pipes

  private func attach(_ ends: SpawnedGuard) {
    controlSocket = open(
      read: { self.handleOutput($0) }, ended: { self.controlSocketClosed() },
      {
        ClientBootstrap(group: self.eventLoop).channelInitializer($0).withConnectedSocket(
          ends.controlSocket)
      })
    input = open(
      read: { _ in }, ended: { self.inputEnded() },
      { self.pipes($0).takingOwnershipOfDescriptor(output: ends.input) })
    output = open(
      read: { self.receive($0) }, ended: { self.outputEnded() },
      { self.pipes($0).takingOwnershipOfDescriptor(input: ends.output) })
    errors = open(
      read: { self.receiveErrors($0) }, ended: { self.errorsEnded() },
      { self.pipes($0).takingOwnershipOfDescriptor(input: ends.errors) })
  }

  private typealias Initializer = @Sendable (any Channel) -> EventLoopFuture<Void>

  private func pipes(_ initializer: @escaping Initializer) -> NIOPipeBootstrap {
    NIOPipeBootstrap(group: eventLoop)
      .channelOption(
        .recvAllocator, value: FixedSizeRecvByteBufferAllocator(capacity: Self.readBytes)
      )
      .channelInitializer(initializer)
  }

  /// Opens a channel on a descriptor. NIO does this synchronously when it is called on the channel's event loop.
  private func open(
    read: @escaping (ByteBuffer) -> Void, ended: @escaping () -> Void,
    _ connect: (@escaping Initializer) -> EventLoopFuture<any Channel>
  ) -> any Channel {
    let handler = NIOLoopBound(PipeHandler(read: read, ended: ended), eventLoop: eventLoop)
    var opened: (any Channel)?
    connect { channel in
      channel.eventLoop.makeCompletedFuture {
        try channel.pipeline.syncOperations.addHandler(handler.value)
      }
    }.assumeIsolated().whenSuccess { opened = $0 }
    guard let opened else { preconditionFailure("a new pipe must open synchronously") }
    return opened
  }

  // MARK: - Standard input

  /// Queues bytes for standard input. The queue is unbounded, so the caller must check `unsentBytes`.
  func write(_ bytes: ByteBuffer) {
    guard let input, !isInputEnding else { return }
    let count = bytes.readableBytes
    unsentBytes += count
    if unsentBytes >= Self.unsentBytesHigh { isFull = true }
    let sent = eventLoop.makePromise(of: Void.self)
    sent.futureResult.assumeIsolated().whenComplete { _ in self.didWrite(count) }
    input.writeAndFlush(bytes, promise: sent)
  }

  private func didWrite(_ count: Int) {
    unsentBytes -= count
    if unsentBytes == 0, isInputEnding { input?.close(promise: nil) }
    if isFull, unsentBytes < Self.unsentBytesLow {
      isFull = false
      client?.processBecameWritable(self)
    }
  }

  /// Closes standard input after the queued bytes have been written.
  func closeInput() {
    guard !isInputEnding else { return }
    isInputEnding = true
    if unsentBytes == 0 { input?.close(promise: nil) }
  }

  /// Called when the program or `closeInput` has closed standard input.
  private func inputEnded() {
    input = nil
    endIfOver()
  }

  // MARK: - Standard output

  /// Applies backpressure: after the current read, no lines are delivered until `resumeReading`, so the pipe fills and
  /// the program blocks. The exit is reported after the last line, so it is delayed too. For a stopped run, however,
  /// the remaining output is delivered once all of its processes have exited.
  func pauseReading() {
    isPaused = true
    try? output?.syncOptions?.setOption(.autoRead, value: false)
  }

  func resumeReading() {
    guard isPaused else { return }
    isPaused = false
    eventLoop.assumeIsolated().execute {
      self.deliver()
      if !self.isPaused { try? self.output?.syncOptions?.setOption(.autoRead, value: true) }
    }
  }

  private func receive(_ read: ByteBuffer) {
    if isPaused || isDelivering || !held.isEmpty { held.append(read) } else { cut(read) }
  }

  private func cut(_ read: ByteBuffer) {
    guard cause != .lineTooLong, let client else { return }
    if !lines.cut(read, { client.process(self, receivedLines: $0) }) {
      cause = .lineTooLong
      lines = LineSplitter(lineBytesMax: 0)
      command(.kill)
    }
  }

  /// Delivers the buffered output, and then the exit if there was one.
  private func deliver() {
    guard !isDelivering else { return }
    isDelivering = true
    while !isPaused, let read = held.popFirst() { cut(read) }
    isDelivering = false
    endIfOver()
  }

  private func outputEnded() {
    output = nil
    endIfOver()
  }

  // MARK: - Standard error

  private func receiveErrors(_ read: ByteBuffer) {
    errorLines.cut(read) { client?.process(self, receivedErrorLine: $0) }
  }

  private func errorsEnded() {
    errorLines.end { client?.process(self, receivedErrorLine: $0) }
    errors = nil
    endIfOver()
  }

  // MARK: - Guard

  /// Sends SIGTERM to the program's process group, and SIGKILL to all descendants after `maxWait`. Output is still
  /// delivered.
  package func stop(maxWait: Duration = .seconds(10)) {
    guard !wasStopped else { return }
    wasStopped = true
    command(.terminate)
    after(TimeAmount(maxWait)) { self.command(.kill) }
    // The program may already have exited while reading was paused.
    eventLoop.assumeIsolated().execute { self.endIfOver() }
  }

  private func command(_ command: GuardCommand) {
    controlSocket?.writeAndFlush(ByteBuffer(integer: command.rawValue), promise: nil)
  }

  private func handleOutput(_ read: ByteBuffer) {
    events.writeImmutableBuffer(read)
    while let event = GuardEvent(reading: &events) {
      switch event {
      case .started(let process): program = process
      case .notStarted(let code):
        cause = cause ?? .notStarted(SystemCallError("start \(programName)", code: code).message)
      case .exited(let code): cause = cause ?? .exited(code)
      case .signalled(let signal): cause = cause ?? .signalled(signal)
      case .overLimit(let limit): cause = cause ?? .overLimit("\(limit)")
      case .gone: haveProcessesExited = true
      }
    }
  }

  private var programName: String {
    switch plan.program {
    case .command(let command): command[0]
    case .image(_, let runtime): runtime
    }
  }

  /// Called when the guard has exited, either after all of its descendants or because it was killed.
  private func controlSocketClosed() {
    controlSocket = nil
    if !haveProcessesExited {
      cause = cause ?? .signalled(SIGKILL)
      if let program { kill(-program, SIGKILL) }
      if !killContainer.isEmpty {
        let plan = ProcessPlan(program: .command(killContainer), arguments: [])
        OneShot.run(
          plan, host, timeout: Self.containerTime, on: eventLoop, lines: { _ in },
          errorLine: { _ in }, done: { _ in })
      }
      sweep()
    }
    after(Self.pipeTime) {
      self.output?.close(promise: nil)
      self.errors?.close(promise: nil)
    }
    reap()
  }

  /// Cleans up after a guard that was killed: kills the remaining processes, then removes the run's directory.
  private func sweep() {
    guard let folder else { return }
    let left = ProcessTree.marked(by: folder.path)
    for process in left { kill(process, SIGKILL) }
    if left.isEmpty {
      RunFolder.remove(folder.path)
      haveProcessesExited = true
      endIfOver()
    } else {
      after(.milliseconds(10)) { self.sweep() }
    }
  }

  /// Polls for the guard's exit, because its descriptors close slightly before `waitpid` can reap it.
  private func reap() {
    guard let process = guardProcess else { return }
    var status: CInt = 0
    if waitpid(process, &status, WNOHANG) == 0 {
      after(.milliseconds(1)) { self.reap() }
      return
    }
    guardProcess = nil
    input?.close(promise: nil)
    endIfOver()
  }

  // MARK: - Exit

  private func endIfOver() {
    if wasStopped, isPaused, haveProcessesExited, guardProcess == nil, client != nil {
      resumeReading()
    }
    guard let client, let cause, haveProcessesExited || folder == nil, guardProcess == nil,
      controlSocket == nil,
      input == nil, output == nil, errors == nil, held.isEmpty, !isPaused || lines.isCaughtUp
    else { return }
    if cause != .lineTooLong { lines.end { client.process(self, receivedLines: $0) } }
    self.client = nil
    for timer in timers { timer.cancel() }
    timers = []
    client.process(self, ended: ProcessEnd(cause: cause, wasStopped: wasStopped))
  }

  private func after(_ pause: TimeAmount, _ body: @escaping () -> Void) {
    timers.append(eventLoop.assumeIsolated().scheduleTask(in: pause, body))
  }
}

/// Forwards the data and the closure of a pipe or of the guard's socket.
private final class PipeHandler: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer

  private let read: (ByteBuffer) -> Void
  private let ended: () -> Void

  init(read: @escaping (ByteBuffer) -> Void, ended: @escaping () -> Void) {
    self.read = read
    self.ended = ended
  }

  func channelRead(context: ChannelHandlerContext, data: NIOAny) { read(unwrapInboundIn(data)) }
  func channelInactive(context: ChannelHandlerContext) { ended() }
  func errorCaught(context: ChannelHandlerContext, error: any Error) {
    context.close(promise: nil)
  }
}
