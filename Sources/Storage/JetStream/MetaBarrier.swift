// A read barrier for the replicated catalog, which appends a marker and waits until the watch delivers it.
import Wire

/// Confined to one executor.
final class MetaMarks {
  typealias Reply = @Sendable (Result<Void, MetaError>) -> Void
  private struct Waiter {
    var reply: Reply
    /// Whether this waiter has already waited for one marker.
    var isAgain = false
  }
  private struct Mark {
    var waiters: [Waiter]
    /// Set once the marker is acknowledged.
    var sequence: UInt64?
  }

  private let logs: any ReplicatedLogs
  private let place: any Executor
  private let name: String
  private var marks: [UInt64: Mark] = [:]
  private var numbered: UInt64 = 0
  /// The marker that is not acknowledged yet. Callers that arrive in the meantime share the next one.
  private var underWay: UInt64?
  private var waiting: [Waiter] = []
  /// The sequence number of the last message from the watch.
  private(set) var heard: UInt64 = 0
  /// The number of messages that followed it in the log at that time.
  private var behind: UInt64 = 0

  /// - Parameter name: a prefix for message IDs that is unique in the cluster.
  init(_ logs: any ReplicatedLogs, on place: any Executor, name: String) {
    self.logs = logs
    self.place = place
    self.name = name
  }

  /// Replies once the watch has delivered everything that was appended before this call, or fails after a timeout.
  func catchUp(_ reply: @escaping Reply) {
    waiting.append(Waiter(reply: reply))
    if underWay == nil { next() }
  }

  /// Must be called after each message from the watch has been applied.
  func heard(_ sequence: UInt64, behind: UInt64) {
    heard = max(heard, sequence)
    self.behind = behind
    reach()
  }

  private func reach() {
    let reached = marks.filter { $0.value.sequence.map { $0 <= heard } ?? false }.keys.sorted()
    for number in reached {
      if behind > 0, let waiters = marks[number]?.waiters {
        // Compaction may have replaced a change from before the marker with one after it. The replacement is then among
        // the messages that followed the marker, so waiting for a second marker is sufficient.
        waiting += waiters.filter { !$0.isAgain }.map { Waiter(reply: $0.reply, isAgain: true) }
        marks[number]?.waiters = waiters.filter(\.isAgain)
      }
      end(number, .success(()))
    }
  }

  private func next() {
    guard !waiting.isEmpty else { return }
    numbered += 1
    let number = numbered
    marks[number] = Mark(waiters: waiting)
    waiting = []
    underWay = number
    send(number)
    let marks = Confined(self, to: place)
    place.schedule(after: JetStreamMeta.maxWait) {
      marks.value.end(number, .failure(.failed("the cluster store is not responding")))
    }
  }

  private func send(_ number: UInt64) {
    guard marks[number] != nil else { return }
    let marks = Confined(self, to: place)
    logs.append(
      [], to: JetStreamMeta.markSubject, of: JetStreamMeta.log, if: .anything,
      messageID: "\(name) mark \(number)", isRemoval: false, on: place
    ) { marks.value.answered(number, $0) }
  }

  private func answered(_ number: UInt64, _ result: Result<UInt64, ReplicatedLogError>) {
    guard marks[number] != nil else { return }
    switch result {
    case .success(let sequence):
      marks[number]?.sequence = sequence
      if underWay == number { underWay = nil }
      reach()
      if underWay == nil { next() }
    // A log that was just created is not yet known to all servers.
    case .failure(.undecided), .failure(.noLog):
      let marks = Confined(self, to: place)
      place.schedule(after: .milliseconds(50)) { marks.value.send(number) }
    case .failure(let error): end(number, .failure(.failed("the cluster store failed: \(error)")))
    }
  }

  private func end(_ number: UInt64, _ result: Result<Void, MetaError>) {
    guard let mark = marks.removeValue(forKey: number) else { return }
    if underWay == number { underWay = nil }
    for waiter in mark.waiters { waiter.reply(result) }
    if underWay == nil { next() }
  }
}
