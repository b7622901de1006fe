// Manages a connector process from the server's side: its pipes, its guard and its exit.
import CPlatform
import Glibc
import NIOCore
import NIOPosix

/// Confined to one event loop. The process ends when it exits, when `stop` is called, or when the server exits.
final class ConnectorProcess {
  /// At this many unsent bytes, the writer should wait for `processTakesMore`.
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
  private var lines: LineCutter
  private var held = CircularBuffer<ByteBuffer>()
  private var isPaused = false
  private var isDelivering = false

  private var errors: (any Channel)?
  private var complaints = ErrorLineCutter()

  // The socket to the guard. Each side detects the other's exit when it closes.
  private var lifeLine: (any Channel)?
  private var events = ByteBuffer()
  private var guardProcess: pid_t?
  private var program: pid_t?
  private var isTreeGone = false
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
      process.cause = .notStarted(error.words)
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
    lines = LineCutter(lineBytesMax: plan.lineBytesMax)
  }

  private func start() throws(SystemFault) {
    let folder = try RunFolder(in: host.runs)
    defer { close(folder.lock) }
    let order: GuardOrder
    let ends: GuardStart
    do throws(SystemFault) {
      order = try host.order(plan, in: folder)
      ends = try GuardStart(
        host.guardCommand + [folder.path], environment: host.environment, lock: folder.lock)
    } catch {
      RunFolder.remove(folder.path)
      throw error
    }
    self.folder = folder
    guardProcess = ends.process
    killContainer = order.killContainer
    attach(ends)
    var bytes = ByteBuffer()
    order.write(to: &bytes)
    lifeLine?.writeAndFlush(bytes, promise: nil)
    if plan.limits.processors != nil, case .command = plan.program {
      eventLoop.assumeIsolated().execute {
        self.client?.process(
          self,
          complains:
            "the processors limit applies only to container images and is ignored for this command")
      }
    }
  }

  // MARK: - Pipes

  private func attach(_ ends: GuardStart) {
    lifeLine = open(
      read: { self.hear($0) }, ended: { self.lifeLineEnded() },
      {
        ClientBootstrap(group: self.eventLoop).channelInitializer($0).withConnectedSocket(
          ends.lifeLine)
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
    guard let opened else { preconditionFailure("a new pipe is open at once") }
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
    sent.futureResult.assumeIsolated().whenComplete { _ in self.took(count) }
    input.writeAndFlush(bytes, promise: sent)
  }

  private func took(_ count: Int) {
    unsentBytes -= count
    if unsentBytes == 0, isInputEnding { input?.close(promise: nil) }
    if isFull, unsentBytes < Self.unsentBytesLow {
      isFull = false
      client?.processTakesMore(self)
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
    if !lines.cut(read, { client.process(self, saysLines: $0) }) {
      cause = .lineTooLong
      lines = LineCutter(lineBytesMax: 0)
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
    complaints.cut(read) { client?.process(self, complains: $0) }
  }

  private func errorsEnded() {
    complaints.end { client?.process(self, complains: $0) }
    errors = nil
    endIfOver()
  }

  // MARK: - Guard

  /// Sends SIGTERM to the program's process group, and SIGKILL to all descendants after `maxWait`. Output is still
  /// delivered.
  func stop(maxWait: Duration = .seconds(10)) {
    guard !wasStopped else { return }
    wasStopped = true
    command(.terminate)
    after(TimeAmount(maxWait)) { self.command(.kill) }
    // The program may already have exited while reading was paused.
    eventLoop.assumeIsolated().execute { self.endIfOver() }
  }

  private func command(_ command: GuardCommand) {
    lifeLine?.writeAndFlush(ByteBuffer(integer: command.rawValue), promise: nil)
  }

  private func hear(_ read: ByteBuffer) {
    events.writeImmutableBuffer(read)
    while let event = GuardEvent(reading: &events) {
      switch event {
      case .started(let process): program = process
      case .notStarted(let code):
        cause = cause ?? .notStarted(SystemFault("start \(programName)", code: code).words)
      case .exited(let code): cause = cause ?? .exited(code)
      case .signalled(let signal): cause = cause ?? .signalled(signal)
      case .overLimit(let limit): cause = cause ?? .overLimit("\(limit)")
      case .gone: isTreeGone = true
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
  private func lifeLineEnded() {
    lifeLine = nil
    if !isTreeGone {
      cause = cause ?? .signalled(SIGKILL)
      if let program { kill(-program, SIGKILL) }
      if !killContainer.isEmpty {
        let plan = ProcessPlan(program: .command(killContainer), arguments: [])
        OneShot.run(
          plan, host, timeout: Self.containerTime, on: eventLoop, lines: { _ in },
          complaint: { _ in }, done: { _ in })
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
      isTreeGone = true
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
    if wasStopped, isPaused, isTreeGone, guardProcess == nil, client != nil { resumeReading() }
    guard let client, let cause, isTreeGone || folder == nil, guardProcess == nil, lifeLine == nil,
      input == nil, output == nil, errors == nil, held.isEmpty, !isPaused || lines.isLevel
    else { return }
    if cause != .lineTooLong { lines.end { client.process(self, saysLines: $0) } }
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

// MARK: - Spawning the guard
//
// Starts a run's guard process, with the pipes that connect the server to the connector program.

/// The guard's process ID and the server's ends of the pipes. The caller must close them.
struct GuardStart {
  private(set) var process: pid_t = 0
  private(set) var input: CInt = -1
  private(set) var output: CInt = -1
  private(set) var errors: CInt = -1
  private(set) var lifeLine: CInt = -1

  /// The pipe capacity, which is the default maximum for an unprivileged process (pipe(7)).
  private static let pipeBytes: CInt = 1 << 20
  /// Descriptors are first moved to this number or above, so that assigning the guard's 0 to 4 overwrites none.
  private static let firstFree: CInt = 10
  /// F_SETPIPE_SZ, which glibc defines only with _GNU_SOURCE.
  private static let setPipeSize: CInt = 1031

  /// - Parameter lock: The lock on the run's directory, which the guard inherits.
  init(_ command: [String], environment: [String: String], lock: CInt) throws(SystemFault) {
    var theirs: [CInt] = []
    defer { for end in theirs { close(end) } }
    do throws(SystemFault) {
      var ends = try Self.pipe()
      (input, theirs) = (ends.write, [ends.read])
      ends = try Self.pipe()
      output = ends.read
      theirs.append(ends.write)
      ends = try Self.pipe()
      errors = ends.read
      theirs.append(ends.write)
      let line = try Self.socketPair()
      lifeLine = line.0
      theirs.append(line.1)
      let raisedLock = fcntl(lock, F_DUPFD_CLOEXEC, Self.firstFree)
      guard raisedLock >= 0 else { throw SystemFault("open more files") }
      theirs.append(raisedLock)
      _ = fcntl(output, Self.setPipeSize, Self.pipeBytes)
      process = try Self.spawn(command, environment, theirs)
    } catch {
      for end in [input, output, errors, lifeLine] where end >= 0 { close(end) }
      throw error
    }
  }

  private static func pipe() throws(SystemFault) -> (read: CInt, write: CInt) {
    var ends: [CInt] = [-1, -1]
    guard Glibc.pipe(&ends) == 0 else { throw SystemFault("create a pipe") }
    return try raised(ends)
  }

  private static func socketPair() throws(SystemFault) -> (CInt, CInt) {
    var ends: [CInt] = [-1, -1]
    guard socketpair(AF_UNIX, CInt(SOCK_STREAM.rawValue), 0, &ends) == 0 else {
      throw SystemFault("create a socket for the guard process")
    }
    return try raised(ends)
  }

  /// Moves two descriptors to `firstFree` or above, and marks them close-on-exec.
  private static func raised(_ ends: [CInt]) throws(SystemFault) -> (CInt, CInt) {
    let raised = ends.map { fcntl($0, F_DUPFD_CLOEXEC, firstFree) }
    let fault = SystemFault("open more files")
    for end in ends { close(end) }
    guard raised.allSatisfy({ $0 >= 0 }) else {
      for end in raised where end >= 0 { close(end) }
      throw fault
    }
    return (raised[0], raised[1])
  }

  /// - Parameter descriptors: The child's descriptors 0, 1, 2 and so on. All others are closed.
  private static func spawn(
    _ command: [String], _ environment: [String: String], _ descriptors: [CInt]
  ) throws(SystemFault) -> pid_t {
    var actions = posix_spawn_file_actions_t()
    posix_spawn_file_actions_init(&actions)
    defer { posix_spawn_file_actions_destroy(&actions) }
    for (number, descriptor) in descriptors.enumerated() {
      posix_spawn_file_actions_adddup2(&actions, descriptor, CInt(number))
    }
    millrace_close_from(&actions, CInt(descriptors.count))

    var attributes = posix_spawnattr_t()
    posix_spawnattr_init(&attributes)
    defer { posix_spawnattr_destroy(&attributes) }
    var signals = sigset_t()
    sigfillset(&signals)
    posix_spawnattr_setsigdefault(&attributes, &signals)
    // Block all signals, so that Ctrl-C in a terminal cannot kill the guard during its startup.
    posix_spawnattr_setsigmask(&attributes, &signals)
    let newSession: CInt = 0x80  // POSIX_SPAWN_SETSID
    posix_spawnattr_setflags(
      &attributes, Int16(POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK | newSession))

    // The connector's variables are sent over the socket instead, so that they cannot affect the guard.
    let own = environment.filter { $0.key == "LD_LIBRARY_PATH" }.map { "\($0.key)=\($0.value)" }
    var arguments = command.map { strdup($0) } + [nil]
    var variables = own.map { strdup($0) } + [nil]
    defer { for text in arguments + variables { free(text) } }
    var process: pid_t = 0
    let code = posix_spawn(
      &process, command[0], &actions, &attributes, &arguments, &variables)
    guard code == 0 else { throw SystemFault("start \(command[0])", code: code) }
    return process
  }
}

// MARK: - Line splitting
//
// Splits a pipe's output into lines. Only a line that spans two reads is copied.

/// A borrowed sequence of complete lines.
struct LineRun: ~Copyable {
  private let bytes: UnsafeRawBufferPointer
  /// Whether the pipe closed before the last line's LF.
  let isUnended: Bool

  /// - Parameter bytes: Must end with LF.
  init(_ bytes: UnsafeRawBufferPointer, isUnended: Bool = false) {
    precondition(bytes.last == UInt8(ascii: "\n"), "lines are whole")
    self.bytes = bytes
    self.isUnended = isUnended
  }

  var byteCount: Int { bytes.count }

  /// Calls `body` with each line, without its LF.
  @inline(__always)
  func forEach(_ body: (UnsafeRawBufferPointer) -> Void) {
    guard var next = bytes.baseAddress else { return }
    let end = next + bytes.count
    while next < end {
      guard let feed = memchr(next, CInt(UInt8(ascii: "\n")), end - next) else {
        preconditionFailure("lines are whole")
      }
      let length = UnsafeRawPointer(feed) - next
      body(UnsafeRawBufferPointer(start: next, count: length))
      next += length + 1
    }
  }
}

/// Splits reads into lines, and buffers an incomplete line until the rest arrives.
struct LineCutter {
  /// The limit excludes the LF.
  let lineBytesMax: Int
  private var beginning = ByteBuffer()
  /// A buffer that has grown beyond this size is released after its line.
  private static let keptBytesMax = 1 << 20

  init(lineBytesMax: Int) { self.lineBytesMax = lineBytesMax }

  /// Whether no incomplete line is buffered.
  var isLevel: Bool { beginning.readableBytes == 0 }

  /// Calls `say` with the lines that are now complete.
  /// - Returns: False if a line exceeds `lineBytesMax`. The caller must then stop using this value.
  mutating func cut(_ read: ByteBuffer, _ say: (borrowing LineRun) -> Void) -> Bool {
    read.withUnsafeReadableBytes { cut($0, say) }
  }

  private mutating func cut(
    _ read: UnsafeRawBufferPointer, _ say: (borrowing LineRun) -> Void
  ) -> Bool {
    guard let start = read.baseAddress, read.count > 0 else { return true }
    let feed = CInt(UInt8(ascii: "\n"))
    guard let last = millrace_last_byte(start, feed, read.count) else { return keep(read) }
    var whole = start
    if beginning.readableBytes > 0 {
      guard let first = memchr(start, feed, read.count) else { preconditionFailure("it has an LF") }
      whole = UnsafeRawPointer(first) + 1
      let rest = UnsafeRawBufferPointer(start: start, count: whole - start)
      guard beginning.readableBytes + rest.count - 1 <= lineBytesMax else { return false }
      beginning.writeBytes(rest)
      beginning.withUnsafeReadableBytes { say(LineRun($0)) }
      beginning.clear()
      if beginning.capacity > Self.keptBytesMax { beginning = ByteBuffer() }
    }
    let end = last + 1
    if whole < end {
      let lines = LineRun(UnsafeRawBufferPointer(start: whole, count: end - whole))
      // A line within one read can be too long only if the read itself exceeds the limit.
      if lines.byteCount > lineBytesMax, !areShort(lines) { return false }
      say(lines)
    }
    return keep(UnsafeRawBufferPointer(start: end, count: start + read.count - end))
  }

  private func areShort(_ lines: borrowing LineRun) -> Bool {
    var longest = 0
    lines.forEach { longest = max(longest, $0.count) }
    return longest <= lineBytesMax
  }

  private mutating func keep(_ rest: UnsafeRawBufferPointer) -> Bool {
    guard beginning.readableBytes + rest.count <= lineBytesMax else { return false }
    if rest.count > 0 { beginning.writeBytes(rest) }
    return true
  }

  /// Call when the pipe closes. Emits an incomplete last line with an added LF.
  mutating func end(_ say: (borrowing LineRun) -> Void) {
    guard beginning.readableBytes > 0 else { return }
    beginning.writeInteger(UInt8(ascii: "\n"))
    beginning.withUnsafeReadableBytes { say(LineRun($0, isUnended: true)) }
    beginning = ByteBuffer()
  }
}

/// Splits standard error into log lines. Truncates long lines and repairs invalid UTF-8.
struct ErrorLineCutter {
  static let lineBytesMax = 64 << 10
  private var line: [UInt8] = []

  mutating func cut(_ read: ByteBuffer, _ say: (String) -> Void) {
    read.withUnsafeReadableBytes { read in
      guard var next = read.baseAddress else { return }
      let end = next + read.count
      while next < end {
        let feed = memchr(next, CInt(UInt8(ascii: "\n")), end - next).map { UnsafeRawPointer($0) }
        let count = min((feed ?? end) - next, Self.lineBytesMax - line.count)
        line.append(contentsOf: UnsafeRawBufferPointer(start: next, count: count))
        guard let feed else { return }
        self.end(say)
        next = feed + 1
      }
    }
  }

  /// Emits the buffered line unless it is empty.
  mutating func end(_ say: (String) -> Void) {
    if line.last == UInt8(ascii: "\r") { line.removeLast() }
    if !line.isEmpty { say(String(decoding: line, as: UTF8.self)) }
    line.removeAll(keepingCapacity: true)
  }
}

// MARK: - One-shot commands
//
// Runs a short connector command (spec, check or discover) with a timeout.

/// Confined to its event loop.
final class OneShot: ProcessClient {
  enum End: Equatable {
    case ended(ProcessEnd)
    case timedOut
  }

  private let lines: (borrowing LineRun) -> Void
  private let complaint: (String) -> Void
  private let done: (End) -> Void
  private var timer: Scheduled<Void>?
  private var isLate = false

  /// - Parameters:
  ///   - timeout: When it expires, the program receives SIGTERM and has two seconds to exit.
  ///   - lines: Receives standard output.
  ///   - complaint: Receives each line of standard error.
  ///   - done: Called once, after all lines.
  /// - Returns: The process, which the caller can stop.
  @discardableResult
  static func run(
    _ plan: ProcessPlan, _ host: ProcessHost, timeout: Duration, on eventLoop: any EventLoop,
    lines: @escaping (borrowing LineRun) -> Void, complaint: @escaping (String) -> Void,
    done: @escaping (End) -> Void
  ) -> ConnectorProcess {
    let client = OneShot(lines: lines, complaint: complaint, done: done)
    let process = ConnectorProcess.start(plan, host, client: client, on: eventLoop)
    process.closeInput()
    client.timer = eventLoop.assumeIsolated().scheduleTask(in: TimeAmount(timeout)) {
      client.isLate = true
      process.stop(maxWait: .seconds(2))
    }
    return process
  }

  private init(
    lines: @escaping (borrowing LineRun) -> Void, complaint: @escaping (String) -> Void,
    done: @escaping (End) -> Void
  ) {
    self.lines = lines
    self.complaint = complaint
    self.done = done
  }

  func process(_ process: ConnectorProcess, saysLines lines: borrowing LineRun) {
    self.lines(lines)
  }
  func process(_ process: ConnectorProcess, complains line: String) { complaint(line) }
  func processTakesMore(_ process: ConnectorProcess) {}
  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    timer?.cancel()
    done(isLate ? .timedOut : .ended(end))
  }
}
