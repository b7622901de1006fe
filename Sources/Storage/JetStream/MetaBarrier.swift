// A read barrier for the replicated catalog, which appends a marker and waits until the watch delivers it.
import Wire

/// Lives on one executor.
final class MetaMarks {
  typealias Reply = @Sendable (Result<Void, MetaError>) -> Void
  private struct Waiter {
    var reply: Reply
    /// This is its second mark.
    var isAgain = false
  }
  private struct Mark {
    var waiters: [Waiter]
    /// Once it is acknowledged.
    var sequence: UInt64?
  }

  private let logs: any ReplicatedLogs
  private let place: any Executor
  private let name: String
  private var marks: [UInt64: Mark] = [:]
  private var numbered: UInt64 = 0
  /// The one that is not acknowledged yet; who comes meanwhile shares the next.
  private var underWay: UInt64?
  private var waiting: [Waiter] = []
  /// Number of the last message that came.
  private(set) var heard: UInt64 = 0
  /// How many there were behind it.
  private var behind: UInt64 = 0

  /// - Parameter name: differs from that of all others who append marks.
  init(_ logs: any ReplicatedLogs, on place: any Executor, name: String) {
    self.logs = logs
    self.place = place
    self.name = name
  }

  /// Replies when all that was appended before this call has come, or fails when that takes too long.
  func catchUp(_ reply: @escaping Reply) {
    waiting.append(Waiter(reply: reply))
    if underWay == nil { next() }
  }

  /// To be called with each message of the log, after it was taken in.
  func heard(_ sequence: UInt64, behind: UInt64) {
    heard = max(heard, sequence)
    self.behind = behind
    reach()
  }

  private func reach() {
    let reached = marks.filter { $0.value.sequence.map { $0 <= heard } ?? false }.keys.sorted()
    for number in reached {
      if behind > 0, let waiters = marks[number]?.waiters {
        // The log keeps the last change of each entry. One from before the mark that was replaced before it came here
        // is seen by what replaced it, which is among those behind the mark: before the next mark, that is.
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
    // One that was made a moment ago is not known to all servers.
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
