// A read barrier for the replicated catalog, which appends a marker and waits until the watch delivers it.
import StorageCore
import Wire

/// Confined to one executor.
final class MetaBarrier {
  typealias Reply = @Sendable (Result<Void, MetaError>) -> Void
  private struct Waiter {
    var reply: Reply
    /// Whether this waiter has already waited for one marker.
    var isSecondMarker = false
  }
  private struct Marker {
    var waiters: [Waiter]
    /// Set once the marker is acknowledged.
    var sequence: UInt64?
  }

  private let logs: any ReplicatedLogs
  private let executor: any Executor
  private let name: String
  private var markers: [UInt64: Marker] = [:]
  private var lastNumber: UInt64 = 0
  /// The marker that is not acknowledged yet. Callers that arrive in the meantime share the next one.
  private var inFlight: UInt64?
  private var waiting: [Waiter] = []
  /// The sequence number of the last message from the watch.
  private(set) var lastReceived: UInt64 = 0
  /// The number of messages that followed it in the log at that time.
  private var behind: UInt64 = 0
  private var suspensions = 0

  /// - Parameter name: a prefix for message IDs that is unique in the cluster.
  init(_ logs: any ReplicatedLogs, on executor: any Executor, name: String) {
    self.logs = logs
    self.executor = executor
    self.name = name
  }

  /// Replies once the watch has delivered everything that was appended before this call, or fails after a timeout.
  func catchUp(_ reply: @escaping Reply) {
    waiting.append(Waiter(reply: reply))
    if inFlight == nil { next() }
  }

  /// Must be called after each message from the watch has been applied.
  func received(_ sequence: UInt64, behind: UInt64) {
    lastReceived = max(lastReceived, sequence)
    self.behind = behind
    completeDelivered()
  }

  /// No caller catches up until `resume`, because the watch has missed changes. Calls may be nested.
  func suspend() { suspensions += 1 }

  func resume() {
    suspensions -= 1
    completeDelivered()
  }

  private func completeDelivered() {
    guard suspensions == 0 else { return }
    let reached = markers.filter { $0.value.sequence.map { $0 <= lastReceived } ?? false }.keys
      .ordered()
    for number in reached {
      if behind > 0, let waiters = markers[number]?.waiters {
        // Compaction may have replaced a change from before the marker with one after it. The replacement is then among
        // the messages that followed the marker, so waiting for a second marker is sufficient.
        waiting += waiters.filter { !$0.isSecondMarker }.map {
          Waiter(reply: $0.reply, isSecondMarker: true)
        }
        markers[number]?.waiters = waiters.filter(\.isSecondMarker)
      }
      end(number, .success(()))
    }
  }

  private func next() {
    guard !waiting.isEmpty else { return }
    lastNumber += 1
    let number = lastNumber
    markers[number] = Marker(waiters: waiting)
    waiting = []
    inFlight = number
    send(number)
    let barrier = Confined(self, to: executor)
    executor.schedule(after: JetStreamMeta.maxWait) {
      barrier.value.end(number, .failure(.failed("the cluster store is not responding")))
    }
  }

  private func send(_ number: UInt64) {
    guard markers[number] != nil else { return }
    let barrier = Confined(self, to: executor)
    logs.append(
      [], to: JetStreamMeta.markerSubject, of: JetStreamMeta.log, if: .anything,
      messageID: "\(name) mark \(number)", isRemoval: false, on: executor
    ) { barrier.value.appendCompleted(number, $0) }
  }

  private func appendCompleted(_ number: UInt64, _ result: Result<UInt64, ReplicatedLogError>) {
    guard markers[number] != nil else { return }
    switch result {
    case .success(let sequence):
      markers[number]?.sequence = sequence
      if inFlight == number { inFlight = nil }
      completeDelivered()
      if inFlight == nil { next() }
    // A log that was just created is not yet known to all servers.
    case .failure(.undecided), .failure(.noLog):
      let barrier = Confined(self, to: executor)
      executor.schedule(after: .milliseconds(50)) { barrier.value.send(number) }
    case .failure(let error): end(number, .failure(.failed("the cluster store failed: \(error)")))
    }
  }

  private func end(_ number: UInt64, _ result: Result<Void, MetaError>) {
    guard let marker = markers.removeValue(forKey: number) else { return }
    if inFlight == number { inFlight = nil }
    for waiter in marker.waiters { waiter.reply(result) }
    if inFlight == nil { next() }
  }
}
