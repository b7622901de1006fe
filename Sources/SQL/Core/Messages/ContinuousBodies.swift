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
  private enum Tag: UInt8, MessageField {
    case validate, open, step, replay, commit, rows, release, close
  }

  package func write(to body: inout ByteBuffer) {
    switch self {
    case .validate(let definition):
      body.put(Tag.validate)
      body.put(definition)
    case .open(let definition, let file, let isTemporary):
      body.put(Tag.open)
      body.put(definition)
      body.put(file)
      body.put(isTemporary)
    case .step(let step):
      body.put(Tag.step)
      body.put(step)
    case .replay(let changes):
      body.put(Tag.replay)
      body.put(changes)
    case .commit(let version):
      body.put(Tag.commit)
      body.put(version)
    case .rows(let request):
      body.put(Tag.rows)
      body.put(request)
    case .release(let snapshot):
      body.put(Tag.release)
      body.put(Int64(snapshot))
    case .close: body.put(Tag.close)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    switch try body.take(Tag.self) {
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

extension ContinuousDefinition.Kind: MessageField {}
extension ContinuousDefinition.KeepTimes: MessageField {}

extension ContinuousDefinition: MessageStruct {
  package static var blank: Self { Self(kind: nil, sql: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&kind)
    code(&sql)
    code(bytes: &parameters)
    code(&joins)
    code(&window)
    code(&time)
    code(&latenessMilliseconds)
    code(&idleMilliseconds)
    code(&key)
    code(&keepMilliseconds)
    code(&keepTimes)
    code(&tables)
    code(&views)
    code(&declaredTables)
    code(&publishesCommits)
    code(&keepsTable)
    code(&per)
    code(&windowFilter)
    code(&usesPanes)
    code(&sharesDistinctValues)
    code(&refreshMilliseconds)
    code(&inputFields)
    code(&statementNumber)
    code(&replacement)
  }
}

extension ContinuousDefinition.InputField: MessageStruct {
  package static var blank: Self { Self(table: "", name: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&table)
    code(&name)
    code(&isPresent)
  }
}

extension DeclaredColumn: MessageStruct {
  package static var blank: Self { Self(name: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&name)
    code(&scale)
    code(&ignoresCase)
  }
}

extension DeclaredTable: MessageStruct {
  package static var blank: Self { Self(name: "", columns: []) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&name)
    code(&columns)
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
  private enum Tag: UInt8, MessageField { case fixed, session, calendar }

  package func write(to body: inout ByteBuffer) {
    switch self {
    case .fixed(let size, let every):
      body.put(Tag.fixed)
      body.put(size)
      body.put(every)
    case .session(let gap, let by):
      body.put(Tag.session)
      body.put(gap)
      body.put(by)
    case .calendar(let size, let zone):
      body.put(Tag.calendar)
      body.put(size)
      body.put(zone)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    switch try body.take(Tag.self) {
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
      body.put(expressions)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self = try body.take(Bool.self) ? .all(body.take()) : .perTable(body.take())
  }
}

extension ContinuousPlan.Input.Role: MessageField {}

extension ContinuousPlan.Input: MessageStruct {
  package static var blank: Self { Self(table: "", stream: "", role: .source) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&table)
    code(&stream)
    code(&role)
    code(&isTable)
    code(&fields)
  }
}

extension ContinuousPlan: MessageStruct {
  package static var blank: Self {
    Self(kind: .query, inputs: [], columns: [], isStateless: false, usesEventTime: false)
  }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&kind)
    code(&inputs)
    code(&columns)
    code(&isStateless)
    code(&usesEventTime)
    code(&usesPanes)
    code(&sharesDistinctValues)
    code(&hasTopList)
    code(&keyColumn)
    code(&warnings)
    code(&stages)
    code(&readsClock)
    code(&fieldQuestions)
    code.require(inputs.first?.role == .source)
  }
}

// MARK: - State

extension StateVersion: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&step)
    code(&checkpoint)
  }
}

extension StateSize: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&bytes)
    code(&rows)
    code(&stageRows)
  }
}

extension SessionOpening: MessageStruct {
  package static var blank: Self { Self(plan: .blank, version: .blank, size: .blank) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&plan)
    code(&version)
    code(&size)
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

extension RowsPage: MessageStruct {
  package static var blank: Self { Self(rows: [], hasMore: false, version: .blank) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&rows)
    code(&hasMore)
    code(&version)
  }
}

// MARK: - Steps

extension ContinuousStep.Sweep: MessageStruct {
  package static var blank: Self { Self(position: nil, bytesMax: 0) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&position)
    code(&bytesMax)
  }
}

/// A step must be the last field of its message, with the frames of its batches as the message's attachments.
extension ContinuousStep: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(watermarkMilliseconds)
    body.put(nowMilliseconds)
    body.put(expiryMilliseconds)
    body.put(outputTime)
    body.put(skipsFailedWindow)
    body.put(sweep)
    body.put(isPartial)
    body.put(refreshesNow)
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
    sweep = try body.take(Sweep?.self)
    isPartial = try body.take()
    refreshesNow = try body.take()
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

extension RejectedRecord.Reason: MessageField {}

extension RejectedRecord: MessageStruct {
  package static var blank: Self {
    Self(input: 0, shard: 0, offset: .zero, reason: .error, message: "")
  }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&input)
    code(&shard)
    code(&offset)
    code(&reason)
    code(&message)
    code(&stored)
  }
}

extension StepResult.BatchProgress: MessageStruct {
  package static var blank: Self { Self(end: .zero) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&end)
    code(&highestTimeMilliseconds)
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

extension StepResult: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&progress)
    code(&output)
    code(&changes)
    code(&rejected)
    code(&hasMore)
    code(&nextCloseMilliseconds)
    code(&earliestOpenMilliseconds)
    code(&nextExpiryMilliseconds)
    code(&awaitsRefresh)
    code(&skippedWindow)
    code(&sweep)
    code(&size)
    code(&fields)
  }

  /// Checks what callers rely on, because a worker that SQL has compromised could send anything.
  package func isValid(for step: ContinuousStep, inputCount: Int) -> Bool {
    progress.count == step.batches.count && rejected.allSatisfy { $0.input < inputCount }
      && zip(progress, step.batches.lazy.map(\.records.range)).allSatisfy { progress, range in
        progress.end == range.upperBound || (hasMore && range.contains(progress.end))
      }
  }
}
