// The main loop of `millrace sql-worker`, the process that runs users' SQL.
import CPlatform
import Glibc
import NIOCore
import Wire

/// A worker has one thread, and uses blocking I/O on the socket that is its standard input.
package final class SQLWorker {
  /// The projected values of one response. A single larger value is still returned.
  static let filterOutputBytesMax = 4 << 20

  private var socket = MessageSocket(STDIN_FILENO, bodyBytesMax: Int(Int32.max))
  private var filters = FilterCache()

  /// Serves the parent process until it closes the socket.
  package static func run() -> Never {
    var status = stat()
    guard fstat(STDIN_FILENO, &status) == 0, status.st_mode & S_IFMT == S_IFSOCK else {
      let text = "millrace: sql-worker is internal to `millrace serve`. Use `millrace sql`.\n"
      _ = write(STDERR_FILENO, text, text.utf8.count)
      _exit(EX_USAGE)
    }
    millrace_give_back_large_blocks()
    do {
      try SQLWorker().serve()
    } catch {
      _exit(error == .closed ? EXIT_SUCCESS : EXIT_FAILURE)
    }
  }

  func send(_ message: WorkerMessage, attachments: [ByteBuffer] = []) {
    socket.enqueue(message, attachments: attachments)
    socket.flush()
  }

  func receive() throws(MessageFailure) -> WorkerMessage {
    guard let message = try socket.receive() else { throw .closed }
    return message
  }

  private func serve() throws(MessageFailure) -> Never {
    var first = try receive()
    guard first.kind == .setup else { throw .malformed }
    let setup: WorkerSetup = try first.body.take()
    if setup.checksInvariants { Invariants.enable() }
    SQLEngine.configureProcess(temporaryDirectory: setup.directory == nil ? nil : ".")
    SQLEngine.describeLimits(memory: setup.memoryLimitText, time: setup.timeLimitText)
    TemporaryFileQuota.install(
      bytesMax: setup.temporaryBytesMax, appendReserveBytes: setup.reservedDiskBytes)
    let outcome = Result { () throws(SQLError) in try Sandbox.enter(setup) }
    send(WorkerMessage(.ready) { $0.put(outcome) })
    guard case .success = outcome else { throw .closed }
    let sessions = setup.continuous.map { WorkerSessions($0, memoryBytesMax: setup.memoryBytesMax) }
    while true {
      var message = try receive()
      switch message.kind {
      case .call:
        guard let sessions else { throw .malformed }
        send(try sessions.perform(session: message.body.take(), message.body.take()))
      case .check, .equalities, .evaluate:
        try filter(&message, memoryBytesMax: setup.memoryBytesMax)
      case .statement:
        SQLEngine.limitMemory(toBytes: setup.memoryBytesMax)
        try RemoteStatementHost(self).run(message.body.take())
        millrace_trim_heap()
      default: throw .malformed
      }
    }
  }

  /// Sends the response before it reads the next request, so that the server knows which request a stuck worker has.
  private func filter(_ message: inout WorkerMessage, memoryBytesMax: Int) throws(MessageFailure) {
    let start = Duration(clock: CLOCK_THREAD_CPUTIME_ID) ?? .zero
    let key: ByteBuffer = try message.body.take()
    var encodedSpec = key
    let spec: FilterSpec = try encodedSpec.take()
    let timeLimit: Duration = try message.body.take()
    let batch = message.kind == .evaluate ? try message.body.take(ScanBatch.self) : nil
    // The heap limit is for the whole process, so the cached filters must not count against it.
    SQLEngine.limitMemory(toBytes: SQLEngine.memoryUsedBytes + memoryBytesMax)
    var pinnedFailureCount = 0
    let outcome = Result { () throws(SQLError) -> FilterResult in
      if message.kind == .equalities {
        var result = FilterResult(end: .zero)
        result.equalities = (spec.condition ?? spec.pinned).map {
          EqualityFinder.equalities(in: $0, of: spec.table, isTicket: spec.condition == nil)
        }
        return result
      }
      let now = Duration.monotonicNow
      let cached = filters.cached(key, now: now)
      let filter: CompiledFilter
      if let cached {
        filter = cached
      } else {
        filter = try CompiledFilter(spec)
        filters.offer(filter, for: key, now: now)
      }
      guard let batch else { return FilterResult(end: .zero) }
      let result = try filter.evaluate(
        batch.chunk, range: batch.range, shard: batch.shard, timeLimit: timeLimit,
        outputBytesMax: Self.filterOutputBytesMax)
      pinnedFailureCount = filter.pinnedFailureCount
      return result
    }
    send(
      WorkerMessage(.filtered) {
        $0.put((Duration(clock: CLOCK_THREAD_CPUTIME_ID) ?? start) - start)
        $0.put(outcome)
        $0.put(pinnedFailureCount)
      })
  }
}
