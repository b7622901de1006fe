// Encodes and decodes the values that the server and its workers exchange.
//
// A worker answers `setup` with `ready`, and each `check`, `equalities` or `evaluate` with `filtered`. After
// `statement`, the worker sends the requests, and the server answers `open` with `opened` and `next` with `batch`,
// until `finished`. Responses are always in the order of their requests.
import NIOCore
import Wire

extension SQLError.Kind: MessageField {}
extension SQLError.Clause: MessageField {}

extension SQLError: MessageStruct {
  package static var blank: Self { Self(.failed, "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&kind)
    code(&message)
    code(&clause)
    code(&position)
    code(&isSkippable)
  }
}

extension FieldObservations.Field: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&occurred)
    code(&wasText)
    code(&wasNumber)
    code(&isComparedWithText)
    code(&isComparedWithNumber)
    code(&similarName)
  }
}

extension FieldObservations: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&records)
    code(&notes)
    code(&fields)
  }
}

// MARK: - Filters

extension DeclaredColumn: MessageStruct {
  package static var blank: Self { Self(name: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&name)
    code(&scale)
    code(&ignoresCase)
    code(&type)
    code(&labels)
    code(&isKey)
    code(&hasManySpellings)
  }
}

extension DeclaredTable: MessageStruct {
  package static var blank: Self { Self(name: "", columns: []) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&name)
    code(&columns)
    code(&hasSeveralShards)
    code(&isComplete)
  }
}

extension FilterSpec: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(pinned)
    body.put(condition)
    body.put(projection)
    body.put(table)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let spec = try FilterSpec(
      pinned: body.take(String?.self), condition: body.take(String?.self),
      projection: body.take(String?.self), table: body.take(DeclaredTable?.self))
    guard let spec else { throw .malformed }
    self = spec
  }
}

extension IndexedField: MessageField {
  private enum Tag: UInt8, MessageField { case key, header, member }

  package func write(to body: inout ByteBuffer) {
    switch self {
    case .key: body.put(Tag.key)
    case .header(let name):
      body.put(Tag.header)
      body.put(name)
    case .member(let path):
      body.put(Tag.member)
      body.put(path)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    switch try body.take(Tag.self) {
    case .key: self = .key
    case .header: self = .header(try body.take())
    case .member: self = .member(try body.take())
    }
    guard self != .member([]) else { throw .malformed }
  }
}

extension FilterConstant: MessageField {
  package func write(to body: inout ByteBuffer) {
    switch self {
    case .text(let bytes):
      body.put(true)
      body.put(bytes)
    case .integer(let number):
      body.put(false)
      body.put(number)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self = try body.take(Bool.self) ? .text(body.take()) : .integer(body.take())
  }
}

extension FilterResult.Match: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(offset)
    body.put(value)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(offset: body.take(), value: body.take(ByteBuffer?.self))
  }
}

extension FilterResult.Failure: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(offset)
    body.put(message)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(offset: body.take(), message: body.take())
  }
}

extension FilterResult: MessageStruct {
  package static var blank: Self { Self(end: .zero) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&end)
    code(&matches)
    code(&failures)
    code(&fields)
    code(&equalities)
  }
}

// MARK: - Statements

extension SQLStatement.RowFormat: MessageField {}

extension SQLStatement: MessageStruct {
  package static var blank: Self { Self(text: "", parameters: nil, format: .csv, rowsMax: nil) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&text)
    code(bytes: &parameters)
    code(&format)
    code(&isTicket)
    code(unbounded: &rowsMax)
  }
}

extension TableScan: MessageStruct {
  package static var blank: Self { Self(id: 0, stream: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&id)
    code(&stream)
    code(&shards)
    code(&offsets)
    code(&timesMilliseconds)
    code(bytes: &key)
    code(&newestCount)
    code(&equalFields)
    code(&groupKeys)
  }
}

/// A batch must be the last field of its message, with `chunk.buffers` as the message's attachments. Only the server
/// sends batches, so their frames are not validated again.
extension ScanBatch: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(shard)
    body.put(range)
    body.put(chunk.start..<chunk.end)
    body.put(chunk.hasOpaque)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(from: &body, frames: nil)
  }

  /// - Parameter frames: The batch's frames, or nil if they are the remainder of `body`.
  init(from body: inout ByteBuffer, frames: ByteBuffer?) throws(MessageFailure) {
    let (shard, range) = try (body.take(Int.self), body.take(Range<Offset>.self))
    let (offsets, hasOpaque) = try (body.take(Range<Offset>.self), body.take(Bool.self))
    var chunk = FrameChunk(emptyAt: offsets.lowerBound)
    chunk.append(
      trusted: frames ?? body.slice(), start: offsets.lowerBound, end: offsets.upperBound,
      hasOpaque: hasOpaque)
    self.init(shard: shard, chunk: chunk, range: range)
  }

  /// Returns the batch without the frames outside its range, cut to `bytesMax` bytes or one frame.
  package func trimmed(bytesMax: Int = .max) -> ScanBatch {
    guard range.overlaps(chunk.start..<chunk.end) else { return self }
    var bytes = 0
    chunk.forEachFrame { header, _ in
      if header.endOffset > range.lowerBound, header.baseOffset < range.upperBound {
        bytes += header.frameBytes
      }
    }
    let part = chunk.part(from: max(range.lowerBound, chunk.start), bytesMax: min(bytes, bytesMax))
    return ScanBatch(
      shard: shard, chunk: part, range: range.lowerBound..<min(range.upperBound, part.end))
  }
}
