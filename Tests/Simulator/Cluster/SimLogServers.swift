// In-memory replicated logs that simulate a JetStream cluster and apply requests one at a time.
import Engine
import NIOCore
import Wire

/// Survives all node crashes. It is confined to one executor, which represents both the servers and their network.
package final class SimLogServers {
  struct Watcher {
    var executor: any Executor
    var receive: @Sendable (LoggedMessage) -> Void
  }

  struct Log {
    var settings: ReplicatedLogSettings
    /// Sorted by sequence. Purged messages leave gaps.
    var messages: [LoggedMessage] = []
    var last: UInt64 = 0
    /// The last message before the latest purge. A replica that has applied the purge has that message too.
    var lastBeforePurge: UInt64 = 0
    /// The values in the log's files, from which a purge does not remove them.
    var values: Set<StoredValue> = []
    /// The sequence of each message ID, for deduplication.
    var known: [String: UInt64] = [:]
    var watchers: [Watcher] = []

    func firstIndex(from sequence: UInt64) -> Int {
      var low = 0
      var high = messages.count
      while low < high {
        let middle = (low + high) / 2
        if messages[middle].sequence < sequence { low = middle + 1 } else { high = middle }
      }
      return low
    }

    func last(of subject: String, upTo sequence: UInt64 = .max) -> LoggedMessage? {
      messages.last { $0.subject == subject && $0.sequence <= sequence }
    }
  }

  var logs: [String: Log] = [:]
  var random: Random
  var poolBug: PoolBug?
  /// Whether the servers track the values in their files, and can return outdated lists of a pool's subjects.
  var modelsRelocations = false
  var relocationBug: RelocationBug?
  /// The markers that have committed a relocation, and the pools that were deleted.
  private(set) var relocations = 0
  private(set) var deletedPools = 0

  package init(seed: UInt64) { random = Random(seed: seed) }

  /// Returns all messages of a log, for assertions.
  package func messages(of log: ReplicatedLogName) -> [LoggedMessage] {
    logs[log.text]?.messages ?? []
  }

  /// - Parameter deduplicatesFirst: Whether the message ID is checked before the expectation. A log with a single
  ///   replica checks the expectation first.
  func append(
    _ message: LoggedMessage, to name: String, if expectation: AppendExpectation,
    deduplicatesFirst: Bool
  ) -> Result<UInt64, ReplicatedLogError> {
    guard var log = logs.removeValue(forKey: name) else { return .failure(.noLog) }
    defer { logs[name] = log }
    let id = message.messageID!
    if deduplicatesFirst, let known = log.known[id] { return .success(known) }
    let holds =
      switch expectation {
      case .anything: true
      case .last(let sequence): log.last == sequence
      case .lastOfSubject(let sequence):
        (log.last(of: message.subject)?.sequence ?? 0) == sequence
          || wronglyAccepts(message, after: sequence, in: log)
      }
    let isMarker = modelsRelocations && message.endsLog
    guard holds || isMarker && relocationBug == .unfencedRelocation else {
      return .failure(.sequenceMoved)
    }
    if let known = log.known[id] { return .success(known) }
    if isMarker { relocations += 1 }
    if modelsRelocations { log.values.formUnion(message.values) }
    log.last += 1
    var message = message
    message.sequence = log.last
    if log.settings.keepsLastOnly { log.messages.removeAll { $0.subject == message.subject } }
    log.messages.append(message)
    log.known[id] = log.last
    for watcher in log.watchers {
      watcher.executor.execute { [message] in watcher.receive(message) }
    }
    if poolBug == .conflictIsFinal, random.oneIn(10) { return .failure(.full("conflict")) }
    return .success(log.last)
  }

  func purge(_ name: String, subject: String?, below sequence: UInt64) -> Bool {
    guard logs[name] != nil else { return false }
    let sequence = poolBug == .newestPurged && name.hasPrefix(PoolID.prefix) ? .max : sequence
    logs[name]!.lastBeforePurge = logs[name]!.last
    logs[name]!.messages.removeAll {
      $0.sequence < sequence && (subject == nil || $0.subject == subject)
    }
    return true
  }

  func remove(_ name: String) {
    guard let log = logs.removeValue(forKey: name) else { return }
    if name.hasPrefix(PoolID.prefix) { deletedPools += 1 }
    if relocationBug == .deletionOnlyPurges {
      var remains = Log(settings: log.settings)
      remains.values = log.values
      logs["deleted-\(name)"] = remains
    }
  }
}
