// A connector's journal: a shard of its own, read whole at the start of a run and kept short.
import Engine
import NIOCore
import Wire

/// Lives on one executor. Every run has its own, under its own epoch.
package final class ConnectorJournal {
  /// A frame with a note, of the journal or of a target.
  struct Entry {
    var note: CheckpointNote
    /// Of a group's part: the whole frame, to be copied to its target.
    var frame: ByteBuffer
    var offsets: Range<Offset>
    var timestamp: Timestamp
  }

  let connector: Connector
  let engine: Engine
  let executor: any Executor
  /// Of this run: what it appends is refused once a later run has begun.
  let epoch: UInt64
  /// Goes into every note.
  let generation: UInt64
  private let appender: StampedAppender
  private var sequence: UInt64
  private var isTrimming = false
  private var trimWanted: Offset?

  /// - Parameter sequence: of the last frame there that this connector appended.
  init(
    of connector: Connector, engine: Engine, on executor: any Executor, epoch: UInt64,
    generation: UInt64, after sequence: UInt64
  ) {
    self.connector = connector
    self.engine = engine
    self.executor = executor
    self.epoch = epoch
    self.generation = generation
    self.sequence = sequence
    appender = StampedAppender(to: connector.journal, engine: engine, on: executor)
  }

  /// Reads the whole journal; changes nothing.
  /// - Parameter generation: of the connector's settings; what an older one noted need not be readable.
  static func read(
    _ connector: Connector, generation: UInt64, engine: Engine, on executor: any Executor,
    reply: @escaping (Result<CheckpointFindings, LogError>) -> Void
  ) {
    let reading = Confined(
      JournalReading(connector.journal, generation, engine, executor, reply), to: executor)
    engine.refresh([connector.journal], on: executor) { error in
      if let error { return reading.value.reply(.failure(LogError(error))) }
      reading.value.proceed(from: connector.journal.earliest)
    }
  }

  /// The producer's name in every shard that a connector writes to; of no client, for theirs begin otherwise.
  static func producer(of connector: Connector) -> String {
    "_connector.\(connector.incarnation)"
  }

  /// A stamp whose sequence is set when the frame is finished.
  var extras: FrameExtras { Self.extras(connector, epoch: epoch) }

  static func extras(_ connector: Connector, epoch: UInt64) -> FrameExtras {
    // A sequence is never used for two batches, so there is nothing for the digest to tell.
    FrameExtras(
      producer: ProducerStamp(id: producer(of: connector), epoch: epoch, sequence: 0),
      digest: BodyDigest(high: 0, low: 0))
  }

  /// A note of this run.
  package func note(
    _ commit: UInt64, part: CheckpointNote.Part? = nil, finished: CheckpointNote.Finished? = nil,
    place: ByteBuffer?
  ) -> CheckpointNote {
    CheckpointNote(
      commit: commit, generation: generation, part: part, finished: finished, place: place)
  }

  /// Appends the records of `builder` with `note`.
  func append(
    _ builder: inout FrameBuilder, _ note: CheckpointNote, reply: @escaping StampedAppender.Reply
  ) {
    sequence += 1
    appender.append(
      builder.finish(sequence: sequence, annex: note.encoded), sequence: sequence, reply: reply)
  }

  /// Appends a note alone; what was before it is no longer needed and goes.
  package func append(_ note: CheckpointNote, reply: @escaping StampedAppender.Reply) {
    // A frame has a record at least.
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array("null".utf8).withUnsafeBytes { builder.appendPlain($0) }
    append(&builder, note) { [self] result in
      if case .success(let appended) = result { trim(before: appended.offsets.lowerBound) }
      reply(result)
    }
  }

  /// Lets go of what lies before `offset`, now or with the next one.
  func trim(before offset: Offset) {
    trimWanted = max(offset, trimWanted ?? .zero)
    trimOn()
  }

  private func trimOn() {
    guard !isTrimming, let before = trimWanted else { return }
    isTrimming = true
    trimWanted = nil
    let journal = Confined(self, to: executor)
    // A trim that fails leaves more to read at the next start, nothing else.
    engine.trim(connector.journal, before: before, on: executor) { _ in
      journal.value.isTrimming = false
      journal.value.trimOn()
    }
  }
}

extension ConnectorJournal.Entry {
  /// The entries among the frames of `chunk` from `start` on, in order.
  /// - Parameter generation: of the connector's settings. A reset is the way out for one whose notes cannot be read: it
  ///   forgets them.
  /// - Throws: `.damaged` if a note cannot be read, and no later one stands for everything before it.
  static func entries(
    in chunk: FrameChunk, from start: Offset, generation: UInt64
  ) throws(LogError) -> [Self] {
    var entries: [Self] = []
    var damage: LogError?
    chunk.forEachFrame { header, frame in
      guard header.baseOffset >= start, let annex = header.annex(in: frame) else { return }
      let document = ByteBuffer(bytes: annex)
      guard let note = CheckpointNote(document) else {
        guard CheckpointNote.generation(ofUnreadable: document) >= generation else { return }
        damage = .damaged(
          file: "shard \(header.shard)", position: Int(clamping: header.baseOffset.rawValue),
          "this version cannot read the connector's checkpoint; reset the connector to start from "
            + "the beginning")
        return
      }
      if note.part == nil { damage = nil }
      let whole = UnsafeRawBufferPointer(rebasing: frame[..<header.frameBytes])
      entries.append(
        Self(
          note: note, frame: note.part == nil ? ByteBuffer() : ByteBuffer(bytes: whole),
          offsets: header.baseOffset..<header.endOffset, timestamp: header.timestamp))
    }
    if let damage { throw damage }
    return entries
  }
}

/// Gathers what a journal says, piece after piece.
private final class JournalReading {
  private static let readBytes = 4 << 20
  private let journal: Shard
  private let generation: UInt64
  private let engine: Engine
  private let executor: any Executor
  let reply: (Result<CheckpointFindings, LogError>) -> Void
  private var findings = CheckpointFindings()
  /// Of a piece that was read; a later one may show that nothing in it counts any more.
  private var damage: LogError?

  init(
    _ journal: Shard, _ generation: UInt64, _ engine: Engine, _ executor: any Executor,
    _ reply: @escaping (Result<CheckpointFindings, LogError>) -> Void
  ) {
    self.journal = journal
    self.generation = generation
    self.engine = engine
    self.executor = executor
    self.reply = reply
  }

  func proceed(from start: Offset) {
    let reading = Confined(self, to: executor)
    engine.read(journal, from: start, bytesMax: Self.readBytes, on: executor) { outcome in
      let this = reading.value
      switch outcome {
      case .frames(let chunk):
        this.add(chunk, from: start)
        this.proceed(from: chunk.end)
      case .trimmed(let earliest):
        this.findings.passOverTrimmed()
        this.proceed(from: earliest)
      case .atTail, .beyondTail:
        this.reply(this.damage.map { .failure($0) } ?? .success(this.findings))
      case .failed(let error): this.reply(.failure(error))
      }
    }
  }

  private func add(_ chunk: FrameChunk, from start: Offset) {
    do throws(LogError) {
      let entries = try ConnectorJournal.Entry.entries(
        in: chunk, from: start, generation: generation)
      if entries.contains(where: { $0.note.part == nil }) { damage = nil }
      findings.add(journal: entries)
    } catch {
      damage = error
    }
  }
}

// MARK: - Notes
//
// What stands beside the records in a frame's annex: how far a connector had come when they became durable.

/// As JSON, members in this order, absent ones left out:
///
///     {"commit":"12","generation":"0","part":"0","of":"2","target":"71","sequence":"5","place":…}
///     {"commit":"12","generation":"0","began":"1767225600000","ended":"1767225660000","repeats":"1","place":…}
package struct CheckpointNote: Equatable {
  /// Where a frame of a group goes that was appended to the journal before its targets.
  package struct Part: Equatable {
    /// From 0; the group counts once its last part is there.
    var index: UInt64
    var count: UInt64
    var target: ShardID
    /// Of the producer's in the target, so that the copy is made once.
    var sequence: UInt64
  }
  /// A run that did all that it was to do.
  package struct Finished: Equatable {
    var began: Timestamp
    var ended: Timestamp
    /// It read streams from the beginning, and the next one will give all of their records again.
    var isRepeating = false
  }
  /// Counts a connector's commits, over all its runs: the highest one is the newest.
  var commit: UInt64
  /// Of the connector's settings: what an older one says was forgotten on purpose.
  var generation: UInt64
  var part: Part? = nil
  /// Set by the last note of a run that ended well.
  var finished: Finished? = nil
  /// Where to go on from, as a JSON value: a source's states, a sink's cursor. Of a group only the last part has it.
  var place: ByteBuffer?

  var isLastPart: Bool { part.map { $0.index + 1 == $0.count } ?? true }
}

extension CheckpointNote {
  var encoded: ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writeStaticString("{\"commit\":")
    JSONText.writeDecimalString(commit, into: &buffer)
    buffer.writeStaticString(",\"generation\":")
    JSONText.writeDecimalString(generation, into: &buffer)
    if let part {
      for (name, number) in [
        ("part", part.index), ("of", part.count), ("target", part.target.rawValue),
        ("sequence", part.sequence),
      ] {
        buffer.writeString(",\"\(name)\":")
        JSONText.writeDecimalString(number, into: &buffer)
      }
    }
    if let finished {
      for (name, time) in [("began", finished.began), ("ended", finished.ended)] {
        buffer.writeString(",\"\(name)\":")
        JSONText.writeDecimalString(UInt64(clamping: time.milliseconds), into: &buffer)
      }
      if finished.isRepeating { buffer.writeStaticString(",\"repeats\":\"1\"") }
    }
    if let place {
      buffer.writeStaticString(",\"place\":")
      buffer.writeImmutableBuffer(place)
    }
    buffer.writeStaticString("}")
    return buffer
  }

  /// nil: it is of another kind or of a later version.
  init?(_ annex: ByteBuffer) {
    let read = annex.withUnsafeReadableBytes { bytes -> CheckpointNote? in
      guard (try? JSONScanner.value(bytes)) != nil else { return nil }
      var numbers: [String: UInt64] = [:]
      var place: ByteBuffer?
      JSONScanner.forEachMember(in: bytes) { name, range in
        let value = UnsafeRawBufferPointer(rebasing: bytes[range])
        if name == "place" { place = ByteBuffer(bytes: value) }
        numbers[name] = value.asText.flatMap { UInt64($0) }
        return true
      }
      guard let commit = numbers["commit"], let generation = numbers["generation"] else {
        return nil
      }
      var part: Part?
      if let index = numbers["part"] {
        guard let count = numbers["of"], let target = numbers["target"],
          let sequence = numbers["sequence"], index < count
        else { return nil }
        part = Part(index: index, count: count, target: ShardID(target), sequence: sequence)
      }
      var finished: Finished?
      if let began = numbers["began"], let ended = numbers["ended"] {
        finished = Finished(
          began: Timestamp(milliseconds: Int64(clamping: began)),
          ended: Timestamp(milliseconds: Int64(clamping: ended)),
          isRepeating: numbers["repeats"] == 1)
      }
      return CheckpointNote(
        commit: commit, generation: generation, part: part, finished: finished, place: place)
    }
    guard let read else { return nil }
    self = read
  }

  /// Of a note that cannot be read as a whole, what it says of its generation; 0 if it does not say.
  static func generation(ofUnreadable annex: ByteBuffer) -> UInt64 {
    annex.withUnsafeReadableBytes { bytes in
      var generation: UInt64?
      JSONScanner.forEachMember(in: bytes) { name, range in
        guard name == "generation" else { return true }
        generation = UnsafeRawBufferPointer(rebasing: bytes[range]).asText.flatMap { UInt64($0) }
        return false
      }
      return generation ?? 0
    }
  }
}

// MARK: - Findings
//
// What a run that begins makes of what earlier ones left: where to go on, and which copies are still to be made.

/// A value: entries in, a decision out.
struct CheckpointFindings {
  /// Of the newest commit that is whole.
  private(set) var commit: UInt64 = 0
  /// The journal has it; else it lies in a target alone, where retention may take it.
  private(set) var isInJournal = true
  private var generation: UInt64 = 0
  private var newest: ByteBuffer?
  private var finishedRun: CheckpointNote.Finished?
  /// When the newest commit became durable; nil: there is none.
  private(set) var notedAt: Timestamp?
  /// The parts of the newest whole group in the journal.
  private(set) var group: [ConnectorJournal.Entry] = []
  private var open: [ConnectorJournal.Entry] = []

  /// Takes the journal's entries, all of them in order.
  mutating func add(journal entries: [ConnectorJournal.Entry]) {
    for entry in entries {
      if let part = entry.note.part {
        // One that a crash cut short is given up when the next begins.
        if part.index == 0 || open.last?.note.commit != entry.note.commit { open = [] }
        open.append(entry)
        guard entry.note.isLastPart else { continue }
        group = open
        open = []
      } else {
        // Everything before was copied when this was written.
        group = []
      }
      add(entry)
    }
  }

  /// Entries were trimmed while the journal was read. What follows does not continue a group that was cut short before
  /// them, though it may have its number: the run after that one counted on from the last whole commit.
  mutating func passOverTrimmed() { open = [] }

  /// True once a run has left anything at all.
  var isBegun: Bool { notedAt != nil }

  private mutating func add(_ entry: ConnectorJournal.Entry) {
    let note = entry.note
    notedAt = entry.timestamp
    commit = note.commit
    generation = note.generation
    newest = note.place
    finishedRun = note.finished
  }

  /// The last run, if it ended well and was of this generation.
  func finished(of generation: UInt64) -> CheckpointNote.Finished? {
    self.generation == generation ? finishedRun : nil
  }

  /// Where to go on; nil: from the beginning, for there is no commit of this generation.
  func place(of generation: UInt64) -> ByteBuffer? {
    self.generation == generation ? newest : nil
  }

  /// Takes the last frame that the connector appended to a target. Only if it is newer than all that the journal has
  /// does it say where to go on.
  mutating func add(target entry: ConnectorJournal.Entry) {
    guard entry.note.part == nil, entry.note.commit > commit else { return }
    add(entry)
    isInJournal = false
  }

  /// The parts that never reached their target.
  /// - Parameter last: the sequence of the last frame that a target has of this connector; nil: none.
  func missing(_ last: (ShardID) -> UInt64?) -> [ConnectorJournal.Entry] {
    group.filter { entry in
      guard let part = entry.note.part else { return false }
      return last(part.target).map { part.sequence > $0 } ?? true
    }
  }
}

// MARK: - Appending
//
// Appends a connector's frames to one shard, in order and each once, with several under way.
//
// The shard refuses a sequence that skips one, so a frame that had to wait holds back those behind it, whatever was
// sent meanwhile; they are sent again in order.

/// Lives on one executor, where its answers come too.
package final class StampedAppender {
  package typealias Reply = (Result<Appended, AppendError>) -> Void
  private struct Entry {
    var draft: FrameDraft
    var sequence: UInt64
    var reply: Reply
    var outcome: Appended?
    var wasSent = false
  }
  private enum Pace {
    case flowing
    /// A frame was refused for now: nothing is sent until all answers are there.
    case stumbled
    /// All that is left is sent again after a moment.
    case resting
  }

  /// Bytes under way: more would only wait in the lane's queue, where others want to go as well.
  private static let windowBytes = 8 << 20
  private static let retryDelay = Duration.milliseconds(20)

  private let engine: Engine
  private let shard: Shard
  private let executor: any Executor
  private var entries: [Entry] = []
  /// How many of them were sent, from the first on.
  private var sent = 0
  private var underWay = 0
  private var underWayBytes = 0
  private var pace = Pace.flowing
  /// The shard has a batch of this run. Before, it would take any sequence for the first.
  private var isEstablished = false
  private var failure: AppendError?

  init(to shard: Shard, engine: Engine, on executor: any Executor) {
    self.shard = shard
    self.engine = engine
    self.executor = executor
  }

  /// Queues a frame whose stamp bears `sequence`, one more than the frame's before it.
  func append(_ draft: FrameDraft, sequence: UInt64, reply: @escaping Reply) {
    if let failure { return reply(.failure(failure)) }
    entries.append(Entry(draft: draft, sequence: sequence, reply: reply))
    send()
  }

  private func send() {
    // An answer may come within the call, and change all of this.
    while pace == .flowing, failure == nil, sent < entries.count,
      underWay == 0 || (isEstablished && underWayBytes < Self.windowBytes)
    {
      let entry = entries[sent]
      entries[sent].wasSent = true
      sent += 1
      underWay += 1
      underWayBytes += entry.draft.byteCount
      let appender = Confined(self, to: executor)
      let (sequence, bytes) = (entry.sequence, entry.draft.byteCount)
      engine.append(
        // It may have been closed on its way to an owner that did not take it.
        entry.wasSent ? entry.draft.reopened() : entry.draft, to: shard,
        if: AppendCondition(refusesGap: isEstablished), on: executor
      ) { appender.value.answered(sequence, bytes, $0) }
    }
  }

  private func answered(
    _ sequence: UInt64, _ bytes: Int, _ result: Result<Appended, AppendError>
  ) {
    underWay -= 1
    underWayBytes -= bytes
    guard failure == nil else { return }
    guard let index = entries.firstIndex(where: { $0.sequence == sequence }) else {
      preconditionFailure("received a result for frame \(sequence), which was never sent")
    }
    switch result {
    case .success(let appended):
      isEstablished = true
      entries[index].outcome = appended
      settle()
    case .failure(.busy), .failure(.sequenceGap): pace = .stumbled
    case .failure(let error): return fail(error)
    }
    guard pace == .stumbled, underWay == 0 else { return send() }
    pace = .resting
    let appender = Confined(self, to: executor)
    executor.schedule(after: Self.retryDelay) { appender.value.sendAgain() }
  }

  private func sendAgain() {
    pace = .flowing
    sent = 0
    send()
  }

  private func settle() {
    while let first = entries.first, let outcome = first.outcome {
      entries.removeFirst()
      sent -= 1
      first.reply(.success(outcome))
    }
  }

  /// What is left is not known to be there, and is not sent again: the next run finds out.
  private func fail(_ error: AppendError) {
    failure = error
    let left = entries
    entries = []
    for entry in left { entry.reply(.failure(error)) }
  }
}
