// Encodes and decodes the definitions and plans of continuous queries and views.
import NIOCore
import Wire

extension ContinuousDefinition.Kind: MessageField {}
extension ContinuousDefinition.KeepTimes: MessageField {}

extension ContinuousDefinition: MessageStruct {
  package static var blank: Self { Self(kind: nil, sql: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&kind)
    code(&sql)
    code(&bound)
    code(&knownTables)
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

extension BoundStatement: MessageStruct {
  package static var blank: Self { Self(sql: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&sql)
    code(&isExact)
    code(&resultSchema)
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
    code(&bound)
    code(&usesPanes)
    code(&sharesDistinctValues)
    code(&preventsRollback)
    code(&keyColumns)
    code(&warnings)
    code(&stages)
    code(&readsClock)
    code(&fieldQuestions)
    code(&hiddenFields)
    code.require(inputs.first?.role == .source)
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
