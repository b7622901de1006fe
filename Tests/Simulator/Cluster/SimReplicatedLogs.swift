// One node's connection to the simulated log servers, with lost and delayed messages and stale replica reads.
import Engine
import NIOCore
import Wire

/// Fault rates. A value of n means one in n, and 0 means never.
package struct SimLogFaults: Sendable {
  /// The request never arrives.
  package var lostRequests = 0
  /// The request takes effect, but its response is lost.
  package var lostResponses = 0
  /// An append that has timed out takes effect later.
  package var lateAppends = 0
  /// A read is served by a replica that lacks the latest messages.
  package var laggingReads = 0
  /// A read is served by a replica that has lost messages in the middle of the log.
  package var holedReads = 0
  package var full = 0
  /// The servers check the expected sequence before they deduplicate by message ID.
  package var forgetfulServers = 0
  /// The maximum one-way delay.
  package var delayMax = Duration.zero
  /// No request arrives.
  package var isCutOff = false
  package init() {}

  /// A mix of faults, each at a moderate rate.
  package static let rough: SimLogFaults = {
    var faults = SimLogFaults()
    faults.lostRequests = 15
    faults.lostResponses = 12
    faults.lateAppends = 12
    faults.laggingReads = 4
    faults.full = 60
    faults.forgetfulServers = 3
    faults.delayMax = .milliseconds(3)
    return faults
  }()
}

package final class SimReplicatedLogs: MeasurableLogs {
  private final class Link {
    let held: Confined<SimLogServers>
    var servers: SimLogServers { held.value }
    var faults: SimLogFaults
    var isClosed = false
    init(_ servers: Confined<SimLogServers>, _ faults: SimLogFaults) {
      held = servers
      self.faults = faults
    }

    func occurs(_ chance: Int) -> Bool { chance > 0 && servers.random.oneIn(chance) }
    var delay: Duration {
      faults.delayMax == .zero ? .zero : faults.delayMax * servers.random.below(1000) / 1000
    }
  }
  private let link: Confined<Link>
  private var worker: any Executor { link.executor }

  package init(_ servers: Confined<SimLogServers>, faults: SimLogFaults = .init()) {
    link = Confined(Link(servers, faults), to: servers.executor)
  }

  package func change(_ faults: SimLogFaults) {
    worker.execute { [link] in link.value.faults = faults }
  }

  /// Sends a request to the servers and returns the response. Either may be lost.
  /// - Parameter isLate: Whether the request may take effect after its failure has been reported.
  private func request<Value: Sendable>(
    on executor: any Executor, isLate: Bool = false,
    reply: @escaping Reply<Value>,
    _ respond:
      @escaping @Sendable (SimLogServers, SimLogFaults) -> Result<Value, ReplicatedLogError>
  ) {
    worker.execute { [link, worker] in
      let it = link.value
      guard !it.isClosed else { return }
      let isLost = it.faults.isCutOff || it.occurs(it.faults.lostRequests)
      let comesLate = isLate && it.occurs(it.faults.lateAppends)
      let isResponseLost = it.occurs(it.faults.lostResponses)
      let arrive: @Sendable () -> Void = {
        let result: Result<Value, ReplicatedLogError> =
          isLost || comesLate
          ? .failure(.undecided("no response")) : respond(link.value.servers, link.value.faults)
        let response = isResponseLost ? .failure(.undecided("the response was lost")) : result
        Self.after(link.value.delay, on: worker) {
          if !link.value.isClosed { executor.execute { reply(response) } }
        }
      }
      Self.after(it.delay, on: worker, arrive)
      if comesLate, !it.faults.isCutOff {
        worker.schedule(after: .milliseconds(it.servers.random.below(50))) {
          _ = respond(link.value.servers, link.value.faults)
        }
      }
    }
  }

  private static func after(
    _ delay: Duration, on worker: any Executor, _ job: @escaping @Sendable () -> Void
  ) {
    if delay == .zero { worker.execute(job) } else { worker.schedule(after: delay, job) }
  }

  // MARK: ReplicatedLogs

  package func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    request(on: executor, reply: reply) { servers, _ in
      if servers.logs[log.text] == nil {
        servers.logs[log.text] = SimLogServers.Log(settings: settings)
      }
      return .success(())
    }
  }

  package func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>
  ) {
    var bytes = ByteBuffer()
    for buffer in payload { bytes.writeImmutableBuffer(buffer) }
    let message = LoggedMessage(
      sequence: 0, subject: subject, messageID: messageID, isRemoval: isRemoval, payload: bytes)
    request(on: executor, isLate: true, reply: reply) { servers, faults in
      if faults.full > 0, servers.random.oneIn(faults.full) { return .failure(.full("no space")) }
      let isForgetful =
        faults.forgetfulServers > 0 && servers.random.oneIn(faults.forgetfulServers)
      return servers.append(message, to: log.text, if: expectation, deduplicatesFirst: !isForgetful)
    }
  }

  package func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>
  ) {
    request(on: executor, reply: reply) { servers, faults in
      guard let found = servers.logs[log.text] else { return .failure(.noLog) }
      var end = found.last
      if faults.laggingReads > 0, servers.random.oneIn(faults.laggingReads) {
        end -= min(end, UInt64(servers.random.below(6)))
      }
      var hole: Range<UInt64> = 0..<0
      if faults.holedReads > 0, servers.random.oneIn(faults.holedReads) {
        let start = sequence + UInt64(servers.random.below(3))
        hole = start..<(start + 1 + UInt64(servers.random.below(4)))
      }
      var bytes = 0
      var messages: [LoggedMessage] = []
      for message in found.messages[found.firstIndex(from: sequence)...] {
        guard message.sequence <= end else { break }
        guard subject == nil || message.subject == subject, !hole.contains(message.sequence)
        else { continue }
        if bytes > 0, bytes + message.payload.readableBytes > bytesMax { break }
        bytes += message.payload.readableBytes
        messages.append(message)
      }
      return .success(messages)
    }
  }

  package func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>
  ) {
    request(on: executor, reply: reply) { servers, faults in
      guard let found = servers.logs[log.text] else { return .failure(.noLog) }
      // A partitioned leader keeps serving stale reads for a while.
      let isBehind = faults.laggingReads > 0 && servers.random.oneIn(faults.laggingReads)
      let end = isBehind ? found.last - min(found.last, UInt64(servers.random.below(12))) : .max
      return .success(found.last(of: subject, upTo: end))
    }
  }

  package func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    request(on: executor, isLate: true, reply: reply) { servers, _ in
      servers.purge(log.text, subject: subject, below: sequence) ? .success(()) : .failure(.noLog)
    }
  }

  package func remove(
    _ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    // Some tests create an original log again after they have removed it.
    request(on: executor, isLate: ShardLogID(log)?.number != 0, reply: reply) { servers, _ in
      servers.remove(log.text)
      return .success(())
    }
  }

  package func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>
  ) {
    request(on: executor, reply: reply) { servers, _ in
      .success(
        servers.logs.keys.filter { $0.hasPrefix(prefix) }.sorted().map { ReplicatedLogName($0) })
    }
  }

  package func measure(
    _ log: ReplicatedLogName, listing pattern: String?, on executor: any Executor,
    reply: @escaping Reply<LogUsage>
  ) {
    request(on: executor, reply: reply) { servers, faults in
      guard var messages = servers.logs[log.text]?.messages else { return .failure(.noLog) }
      if servers.modelsRelocations, log.text.hasPrefix(PoolID.prefix), faults.laggingReads > 0,
        servers.random.oneIn(faults.laggingReads)
      {
        let applied = servers.logs[log.text]!.lastBeforePurge
        let lag = servers.random.below(12)
        messages.removeLast(min(messages.count { $0.sequence > applied }, lag))
      }
      var subjects = Set(messages.map(\.subject))
      if servers.relocationBug == .poolDeletedEarly,
        subjects.contains(where: { $0.hasSuffix("retired") }),
        servers.random.oneIn(4)
      {
        subjects = subjects.filter { $0.hasSuffix("retired") }
      }
      return .success(
        LogUsage(
          bytes: messages.reduce(0) { $0 + $1.payload.readableBytes }, subjectCount: subjects.count,
          subjects: pattern.map { pattern in subjects.filter { $0.hasPrefix(pattern.dropLast()) } }
            ?? []))
    }
  }

  package func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void
  ) {
    worker.execute { [link] in
      guard !link.value.isClosed, let found = link.value.servers.logs[log.text] else { return }
      var latest: [String: LoggedMessage] = [:]
      for message in found.messages { latest[message.subject] = message }
      for message in latest.values.sorted(by: { $0.sequence < $1.sequence }) {
        executor.execute { receive(message) }
      }
      link.value.servers.logs[log.text]!.watchers.append(
        SimLogServers.Watcher(executor: executor, receive: receive))
    }
  }

  package var unready: String? { nil }

  package func close() { worker.execute { [link] in link.value.isClosed = true } }
}
