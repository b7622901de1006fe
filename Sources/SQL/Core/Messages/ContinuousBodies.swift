// Encodes and decodes the messages of continuous queries and views.
//
// The server sends one `call` at a time, and the worker answers each with `returned`, whose body is a `Result`.
import NIOCore
import Wire

/// A request to a continuous worker. On the socket, it follows the number of its session.
package enum ContinuousCall: Sendable {
  /// Returns a `ContinuousPlan`.
  case validate(ContinuousDefinition)
  /// Returns a `SessionOpening`. The file is in the worker's working directory.
  case open(ContinuousDefinition, file: String, isTemporary: Bool)
  /// Returns a `StepResult`.
  case step(ContinuousStep)
  case replay([ByteBuffer])
  case commit(StateVersion)
  /// Returns a `RowsPage`.
  case rows(RowsRequest)
  case release(snapshot: Int)
  case close

  /// Whether the session ends if this call fails.
  package var isFatalOnFailure: Bool {
    switch self {
    case .open, .step, .replay, .commit: true
    case .validate, .rows, .release, .close: false
    }
  }

  /// The frames that follow the message's body.
  package var attachments: [ByteBuffer] {
    guard case .step(let step) = self else { return [] }
    return step.batches.flatMap(\.records.chunk.buffers)
  }
}

/// The result of a call that returns no value.
package struct Acknowledgement: MessageField, Sendable {
  package init() {}
  package init(from body: inout ByteBuffer) {}
  package func write(to body: inout ByteBuffer) {}
}

extension ContinuousCall: MessageField {
  private enum Tag: UInt8 { case validate, open, step, replay, commit, rows, release, close }

  package func write(to body: inout ByteBuffer) {
    func start(_ tag: Tag) { body.writeInteger(tag.rawValue) }
    switch self {
    case .validate(let definition):
      start(.validate)
      body.put(definition)
    case .open(let definition, let file, let isTemporary):
      start(.open)
      body.put(definition)
      body.put(file)
      body.put(isTemporary)
    case .step(let step):
      start(.step)
      body.put(step)
    case .replay(let changes):
      start(.replay)
      body.put(changes)
    case .commit(let version):
      start(.commit)
      body.put(version)
    case .rows(let request):
      start(.rows)
      body.put(request)
    case .release(let snapshot):
      start(.release)
      body.put(Int64(snapshot))
    case .close: start(.close)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    switch try body.readCase() as Tag {
    case .validate: self = .validate(try body.take())
    case .open: self = try .open(body.take(), file: body.take(), isTemporary: body.take())
    case .step: self = .step(try body.take())
    case .replay: self = .replay(try body.take())
    case .commit: self = .commit(try body.take())
    case .rows: self = .rows(try body.take())
    case .release: self = .release(snapshot: Int(try body.take(Int64.self)))
    case .close: self = .close
    }
  }
}

// MARK: - Definitions

extension ContinuousDefinition: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(kind.map { $0 == .view })
    body.put(sql)
    body.put(parameters.map { ByteBuffer(bytes: $0) })
    body.put(joins)
    body.put(window)
    body.put(time)
    body.put(latenessMilliseconds)
    body.put(idleMilliseconds)
    body.put(key)
    body.put(keepMilliseconds)
    body.put(keepTimes?.rawValue)
    body.put(tables)
    body.put(views)
    body.put(per)
    body.put(windowFilter)
    body.put(usesPanes)
    body.put(statementNumber)
    body.put(replacement)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(kind: body.take(Bool?.self).map { $0 ? .view : .query }, sql: body.take())
    parameters = try body.take(ByteBuffer?.self).map { Array(buffer: $0) }
    joins = try body.take()
    window = try body.take(Window?.self)
    time = try body.take(Time?.self)
    latenessMilliseconds = try body.take()
    idleMilliseconds = try body.take(Int64?.self)
    key = try body.take(String?.self)
    keepMilliseconds = try body.take(Int64?.self)
    keepTimes = try body.take(String?.self).flatMap(KeepTimes.init)
    tables = try body.take()
    views = try body.take()
    per = try body.take()
    windowFilter = try body.take(String?.self)
    usesPanes = try body.take()
    statementNumber = try body.take()
    replacement = try body.take()
  }
}

extension ContinuousDefinition.Join: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(table)
    body.put(stream)
    body.put(kind == .latest)
    if case .interval(let before, let after) = kind {
      body.put(before)
      body.put(after)
      body.put(isImmediate)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(table: body.take(), stream: body.take(String.self), kind: .latest)
    if try !body.take(Bool.self) {
      kind = try .interval(beforeMilliseconds: body.take(), afterMilliseconds: body.take())
      isImmediate = try body.take()
    }
  }
}

extension ContinuousDefinition.Window: MessageField {
  private enum Tag: UInt8 { case fixed, session, calendar }

  package func write(to body: inout ByteBuffer) {
    switch self {
    case .fixed(let size, let every):
      body.writeInteger(Tag.fixed.rawValue)
      body.put(size)
      body.put(every)
    case .session(let gap, let by):
      body.writeInteger(Tag.session.rawValue)
      body.put(gap)
      body.put(by)
    case .calendar(let size, let zone):
      body.writeInteger(Tag.calendar.rawValue)
      body.put(size)
      body.put(zone)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    switch try body.readCase() as Tag {
    case .fixed: self = try .fixed(sizeMilliseconds: body.take(), everyMilliseconds: body.take())
    case .session: self = try .session(gapMilliseconds: body.take(), by: body.take(String?.self))
    case .calendar: self = try .calendar(size: body.take(), zone: body.take())
    }
  }
}

extension ContinuousDefinition.Time: MessageField {
  package func write(to body: inout ByteBuffer) {
    switch self {
    case .all(let expression):
      body.put(true)
      body.put(expression)
    case .perTable(let expressions):
      body.put(false)
      body.put(Array(expressions.keys))
      body.put(Array(expressions.values))
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    if try body.take(Bool.self) {
      self = .all(try body.take())
    } else {
      let entries = try zip(body.take([String].self), body.take([String].self))
      self = .perTable(Dictionary(entries, uniquingKeysWith: { $1 }))
    }
  }
}

extension ContinuousPlan.Input: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(table)
    body.put(stream)
    body.writeInteger(role.rawValue)
    body.put(isTable)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(table: body.take(), stream: body.take(), role: body.readCase())
    isTable = try body.take()
  }
}

extension ContinuousPlan: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.writeInteger(kind.rawValue)
    body.put(inputs)
    body.put(columns)
    body.put(isStateless)
    body.put(usesEventTime)
    body.put(usesPanes)
    body.put(hasTopList)
    body.put(keyColumn)
    body.put(warnings)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(
      kind: body.readCase(), inputs: body.take(), columns: body.take(), isStateless: body.take(),
      usesEventTime: body.take())
    usesPanes = try body.take()
    hasTopList = try body.take()
    keyColumn = try body.take(String?.self)
    warnings = try body.take()
    guard inputs.first?.role == .source else { throw .malformed }
  }
}

// MARK: - State

extension StateVersion: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(step)
    body.put(checkpoint)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(step: body.take(), checkpoint: body.take())
  }
}

extension StateSize: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(bytes)
    body.put(rows)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(bytes: body.take(), rows: body.take())
  }
}

extension SessionOpening: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(plan)
    body.put(version)
    body.put(size)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(plan: body.take(), version: body.take(), size: body.take())
  }
}

extension RowsRequest: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(snapshot.map { Int64($0) })
    switch selection {
    case .key(let key):
      body.put(true)
      body.put(key)
    case .page(let after, let rowsMax, let bytesMax):
      body.put(false)
      body.put(after)
      body.put(Int64(rowsMax))
      body.put(Int64(bytesMax))
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let snapshot = try body.take(Int64?.self).map { Int($0) }
    if try body.take(Bool.self) {
      self.init(.key(try body.take()), snapshot: snapshot)
    } else {
      let page = try Selection.page(
        after: body.take(ByteBuffer?.self), rowsMax: Int(body.take(Int64.self)),
        bytesMax: Int(body.take(Int64.self)))
      self.init(page, snapshot: snapshot)
    }
  }
}

extension RowsPage: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(rows)
    body.put(hasMore)
    body.put(version)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(rows: body.take(), hasMore: body.take(), version: body.take())
  }
}

// MARK: - Steps

/// A step must be the last field of its message, with the frames of its batches as the message's attachments.
extension ContinuousStep: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(watermarkMilliseconds)
    body.put(nowMilliseconds)
    body.put(expiryMilliseconds)
    body.put(outputTime)
    body.put(skipsFailedWindow)
    body.put(sweep?.bytesMax)
    body.put(sweep?.position)
    body.put(
      batches.map { batch in
        var header = ByteBuffer()
        header.put(batch.input)
        header.put(batch.records.chunk.byteCount)
        header.put(batch.records)
        return header
      })
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(
      batches: [], watermarkMilliseconds: body.take(Int64?.self), nowMilliseconds: body.take())
    expiryMilliseconds = try body.take()
    outputTime = try body.take(String?.self)
    skipsFailedWindow = try body.take()
    let (sweepBytes, position) = try (body.take(Int?.self), body.take(ByteBuffer?.self))
    sweep = sweepBytes.map { Sweep(position: position, bytesMax: $0) }
    for var header in try body.take([ByteBuffer].self) {
      let input: Int = try header.take()
      guard let frames = body.readSlice(length: try header.take()) else { throw .malformed }
      batches.append(Batch(input: input, records: try ScanBatch(from: &header, frames: frames)))
    }
  }
}

extension OutputRecord: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(key)
    body.put(value)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(key: body.take(ByteBuffer?.self), value: body.take())
    guard value.isOneLine else { throw .malformed }
  }
}

extension RejectedRecord: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(input)
    body.put(shard)
    body.put(offset)
    body.writeInteger(reason.rawValue)
    body.put(message)
    body.put(stored)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(
      input: body.take(), shard: body.take(), offset: body.take(), reason: body.readCase(),
      message: body.take(), stored: body.take(OutputRecord?.self))
  }
}

extension StepResult.BatchProgress: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(end)
    body.put(highestTimeMilliseconds)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(end: body.take(), highestTimeMilliseconds: body.take(Int64?.self))
  }
}

extension StepResult.SweepProgress: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(self == .finished)
    if case .continues(let position) = self { body.put(position) }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self = try body.take(Bool.self) ? .finished : .continues(at: try body.take())
  }
}

extension StepResult: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(progress)
    body.put(output)
    body.put(changes)
    body.put(rejected)
    body.put(hasMore)
    body.put(nextCloseMilliseconds)
    body.put(earliestOpenMilliseconds)
    body.put(nextExpiryMilliseconds)
    body.put(skippedWindow)
    body.put(sweep)
    body.put(size)
    body.put(fields)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init()
    progress = try body.take()
    output = try body.take()
    changes = try body.take()
    rejected = try body.take()
    hasMore = try body.take()
    nextCloseMilliseconds = try body.take(Int64?.self)
    earliestOpenMilliseconds = try body.take(Int64?.self)
    nextExpiryMilliseconds = try body.take(Int64?.self)
    skippedWindow = try body.take(String?.self)
    sweep = try body.take(SweepProgress?.self)
    size = try body.take()
    fields = try body.take()
  }

  /// Checks what callers rely on, because a worker that SQL has compromised could send anything.
  package func isValid(for step: ContinuousStep, inputCount: Int) -> Bool {
    progress.count == step.batches.count && rejected.allSatisfy { $0.input < inputCount }
      && zip(progress, step.batches.lazy.map(\.records.range)).allSatisfy { progress, range in
        progress.end == range.upperBound || (hasMore && range.contains(progress.end))
      }
  }
}
