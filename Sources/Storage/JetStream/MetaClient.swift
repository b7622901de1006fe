// Executes one node's reads and compare-and-set changes of the replicated catalog. Confined to one executor.
import NIOCore
import StorageCore
import Wire

final class MetaClient {
  typealias Entry = MetaContents.Entry
  typealias Finish = @Sendable (Result<Revision, MetaError>) -> Void

  private struct Change {
    var subject: MetaSubject
    /// Nil for a deletion.
    var value: [UInt8]?
    var condition: MetaCondition
    /// Whether to append the message even if it changes nothing.
    var isTouch = false
    var finish: Finish
    var deadline: ScheduledJob?
    /// The ID of the message that may be in flight, if any.
    var messageID: String?
    var expected: UInt64 = 0
    var expectsAbsence = false
    /// Whether that message may have been appended without an acknowledgement.
    var isOutcomeUnknown = false
  }

  private let logs: any ReplicatedLogs
  private let contents: MetaContents
  private let executor: any Executor
  private var random: Random
  /// The prefix of this client's message IDs.
  private let name: String
  private let barrier: MetaBarrier
  let compaction: MetaCompaction
  private var changes: [UInt64: Change] = [:]
  private var lastNumber: UInt64 = 0
  private var messages: UInt64 = 0
  /// Keys with a change that timed out here but may still be appended.
  private var unresolved: Set<MetaSubject> = []
  private var watchers: [String: @Sendable (MetaChange) -> Void] = [:]
  /// Watchers are notified of the changes after this sequence number.
  private var openedAt: UInt64 = 0
  private var closing: (@Sendable () -> Void)?

  init(
    _ logs: any ReplicatedLogs, _ contents: MetaContents, on executor: any Executor, random: Random
  ) {
    self.logs = logs
    self.contents = contents
    self.executor = executor
    self.random = random
    name = String(self.random.next(), radix: 36)
    barrier = MetaBarrier(logs, on: executor, name: name)
    compaction = MetaCompaction(logs, contents, on: executor)
  }

  private var confined: Confined<MetaClient> { Confined(self, to: executor) }

  func open(triesLeft: Int = 100, _ reply: @escaping @Sendable (Result<Void, MetaError>) -> Void) {
    let settings = ReplicatedLogSettings(subjects: ["meta.>"], keepsLastOnly: true)
    let prepared: LogCallback<Void> = { [confined, logs, executor] result in
      switch result {
      case .success:
        logs.watch(JetStreamMeta.log, on: executor) { confined.value.receive($0) }
        confined.value.catchUp(reply)
      // A log that was just created is not yet known to all servers.
      case .failure(.undecided) where triesLeft > 1, .failure(.noLog) where triesLeft > 1:
        executor.schedule(after: .milliseconds(200)) {
          confined.value.open(triesLeft: triesLeft - 1, reply)
        }
      case .failure(let error): reply(.failure(.failed("the cluster catalog failed: \(error)")))
      }
    }
    logs.create(
      JetStreamMeta.log, settings, on: executor,
      reply: executor.confine(else: prepared) { [compaction] in compaction.load(reply: prepared) })
  }

  /// Retries for a minute in total, because servers that have all just started need longer to elect their leaders.
  private func catchUp(
    triesLeft: Int = 4, _ reply: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) {
    barrier.catchUp { [confined] result in
      if case .failure = result, triesLeft > 1 {
        return confined.value.catchUp(triesLeft: triesLeft - 1, reply)
      }
      confined.value.openedAt = confined.value.barrier.lastReceived
      reply(result)
    }
  }

  /// Completes the pending changes and rejects new requests.
  func close(_ reply: @escaping @Sendable () -> Void) {
    closing = reply
    watchers = [:]
    compaction.stop()
    finishClosing()
  }

  private func finishClosing() {
    guard changes.isEmpty, let reply = closing else { return }
    closing = {}
    reply()
  }
}

extension MetaClient {
  func watch(_ bucket: String, _ changed: @escaping @Sendable (MetaChange) -> Void) {
    watchers[bucket] = changed
    let newer = contents.entries(of: bucket).filter { $0.value.sequence > openedAt }
    for (key, entry) in newer.ordered(by: { $0.value.sequence < $1.value.sequence }) {
      changed(MetaChange(key: key, value: entry.value, revision: Revision(entry.sequence)))
    }
  }

  func read(
    _ subject: MetaSubject, reply: @escaping @Sendable (Result<Entry?, MetaError>) -> Void
  ) {
    guard closing == nil else { return reply(.failure(.failed("the store is closed"))) }
    barrier.catchUp { [confined] result in
      let client = confined.value
      if case .failure(let error) = result { return reply(.failure(error)) }
      let entry = client.contents[subject]
      guard client.unresolved.contains(subject) else { return reply(.success(entry)) }
      // Rewrite the current value. Its new revision makes the precondition of the delayed change fail.
      let condition = entry?.value == nil ? .absent : MetaCondition.at(Revision(entry!.sequence))
      client.change(subject, to: entry?.value, if: condition, isTouch: true) { result in
        switch result {
        case .success:
          confined.value.unresolved.remove(subject)
          reply(.success(confined.value.contents[subject]))
        case .failure(.conflict): confined.value.read(subject, reply: reply)
        case .failure(let error): reply(.failure(.failed(error.description)))
        }
      }
    }
  }

  /// Applies a message from the watch.
  private func receive(_ message: LoggedMessage) {
    defer { barrier.received(message.sequence, behind: message.behind) }
    guard message.subject == MetaCompaction.subject else { return apply(message) }
    if compaction.receive(message) { return }
    barrier.suspend()
    compaction.findMissedChanges(apply: apply, then: barrier.resume)
  }

  private func apply(_ message: LoggedMessage) {
    guard let subject = MetaSubject(parsing: message.subject) else { return }
    let value = message.isRemoval ? nil : Array(message.payload.readableBytesView)
    contents.update(subject, Entry(sequence: message.sequence, value: value))
    // Skip the notification if a later change by this node has already been acknowledged.
    if contents[subject]?.sequence == message.sequence {
      let revision = Revision(message.sequence)
      watchers[subject.bucket]?(MetaChange(key: subject.key, value: value, revision: revision))
    }
    guard let id = message.messageID, id.hasPrefix(name) else { return }
    if let number = changes.first(where: { $0.value.messageID == id })?.key {
      end(number, .success(Revision(message.sequence)))
    }
  }
}

extension MetaClient {
  func change(
    _ subject: MetaSubject, to value: [UInt8]?, if condition: MetaCondition, isTouch: Bool = false,
    _ finish: @escaping Finish
  ) {
    guard closing == nil else { return finish(.failure(.failed("the store is closed"))) }
    lastNumber += 1
    let number = lastNumber
    var change = Change(
      subject: subject, value: value, condition: condition, isTouch: isTouch, finish: finish)
    change.deadline = executor.schedule(after: JetStreamMeta.maxWait) { [confined] in
      confined.value.timeOut(number)
    }
    changes[number] = change
    decide(number, isCaughtUp: false)
  }

  /// Checks a change against the local copy. The copy must be up to date before a change is rejected or skipped.
  private func decide(_ number: UInt64, isCaughtUp: Bool) {
    guard let change = changes[number] else { return }
    let entry = contents[change.subject]
    let revision = entry?.value == nil ? nil : Revision(entry!.sequence)
    let holds =
      switch change.condition {
      case .absent: revision == nil
      case .at(let expected): revision == expected
      case .always: true
      }
    let isIdle = change.value == nil && revision == nil && !change.isTouch
    if !holds || isIdle {
      guard isCaughtUp else { return catchUp(number) }
      return end(
        number, holds ? .success(Revision(entry?.sequence ?? 0)) : .failure(.conflict(revision)))
    }
    changes[number]?.expectsAbsence = revision == nil
    attempt(number, after: entry?.sequence ?? 0)
  }

  private func attempt(_ number: UInt64, after expected: UInt64) {
    messages += 1
    changes[number]?.messageID = "\(name) \(messages)"
    changes[number]?.expected = expected
    send(number)
  }

  /// Repeats a rejected change of an absent key. The watch does not report that its tombstone has been purged.
  private func retryIfStillAbsent(_ number: UInt64, _ subject: MetaSubject, rejected: UInt64) {
    logs.last(JetStreamMeta.log, subject: subject.text, on: executor) { [confined] result in
      guard case .success(let last) = result, last?.isRemoval != false,
        last?.sequence ?? 0 != rejected
      else { return confined.value.catchUp(number) }
      confined.value.attempt(number, after: last?.sequence ?? 0)
    }
  }

  private func catchUp(_ number: UInt64) {
    barrier.catchUp { [confined] result in
      switch result {
      case .success: confined.value.decide(number, isCaughtUp: true)
      case .failure(let error): confined.value.end(number, .failure(error))
      }
    }
  }

  private func send(_ number: UInt64) {
    guard let change = changes[number], let id = change.messageID else { return }
    logs.append(
      change.value.map { [ByteBuffer(bytes: $0)] } ?? [], to: change.subject.text,
      of: JetStreamMeta.log, if: .lastOfSubject(change.expected), messageID: id,
      isRemoval: change.value == nil, on: executor
    ) { [confined] in confined.value.appendCompleted(number, id, $0) }
  }

  private func appendCompleted(
    _ number: UInt64, _ id: String, _ result: Result<UInt64, ReplicatedLogError>
  ) {
    guard let change = changes[number], change.messageID == id else { return }
    switch result {
    case .success(let sequence) where sequence < compaction.horizon:
      // The watch has passed the message without delivering it, and a tombstone that replaced it may be gone.
      end(number, .failure(.undecided("the entry was modified concurrently")))
    case .success(let sequence):
      contents.update(change.subject, Entry(sequence: sequence, value: change.value))
      end(number, .success(Revision(sequence)))
    case .failure(.undecided), .failure(.noLog):
      changes[number]?.isOutcomeUnknown = true
      executor.schedule(after: .milliseconds(20 + random.below(60))) { [confined] in
        confined.value.send(number)
      }
    case .failure(.sequenceMoved) where change.isOutcomeUnknown: resolve(number)
    case .failure(.sequenceMoved):
      changes[number]?.messageID = nil
      guard change.expectsAbsence else { return catchUp(number) }
      retryIfStillAbsent(number, change.subject, rejected: change.expected)
    case .failure(let error):
      end(number, .failure(change.isOutcomeUnknown ? .undecided("\(error)") : .failed("\(error)")))
    }
  }

  /// The key changed after an unacknowledged attempt, either through that attempt or through another node.
  private func resolve(_ number: UInt64) {
    barrier.catchUp { [confined] result in
      // If the watch had delivered our message, the change would have ended. The message may have been compacted away
      // before delivery, so the outcome is unknown, but it can no longer be appended.
      let reason: MetaError = .undecided("the entry was modified concurrently")
      switch result {
      case .success: confined.value.end(number, .failure(reason))
      case .failure: confined.value.timeOut(number)
      }
    }
  }

  private func timeOut(_ number: UInt64) {
    guard let change = changes[number] else { return }
    let reason = "the cluster store is not responding"
    guard change.messageID != nil else { return end(number, .failure(.failed(reason))) }
    unresolved.insert(change.subject)
    end(number, .failure(.undecided(reason)))
  }

  private func end(_ number: UInt64, _ result: Result<Revision, MetaError>) {
    guard let change = changes.removeValue(forKey: number) else { return }
    change.deadline?.cancel()
    change.finish(result)
    finishClosing()
  }
}
