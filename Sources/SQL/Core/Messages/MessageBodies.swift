// Encodes and decodes the values that the server and its workers exchange.
//
// A worker answers `setup` with `ready`, and each `check` or `evaluate` with `filtered`. After `statement`, the worker
// sends the requests, and the server answers `open` with `opened` and `next` with `batch`, until `finished`. Responses
// are always in the order of their requests.
import NIOCore
import Wire

/// The first message to a worker.
package struct WorkerSetup: MessageField, Sendable {
  package var memoryBytesMax: Int
  /// The memory and time limits as errors state them, with the names of their settings.
  package var memoryLimitText: String
  package var timeLimitText: String
  /// The only directory in which the worker may create files. Nil if it may create none.
  package var directory: String?
  package var temporaryBytesMax = 0
  /// The free disk space below which the server rejects appends.
  package var reservedDiskBytes = 0
  package var isLowPriority = false
  package var usesLandlock = true
  /// Set for the workers of continuous queries and views, which keep state files in `directory`.
  package var continuous: ContinuousLimits?

  package init(
    memoryBytesMax: Int, memoryLimitText: String, timeLimitText: String, directory: String? = nil,
    temporaryBytesMax: Int = 0, reservedDiskBytes: Int = 0, isLowPriority: Bool = false,
    usesLandlock: Bool = true,
    continuous: ContinuousLimits? = nil
  ) {
    self.memoryBytesMax = memoryBytesMax
    self.memoryLimitText = memoryLimitText
    self.timeLimitText = timeLimitText
    self.directory = directory
    self.temporaryBytesMax = temporaryBytesMax
    self.reservedDiskBytes = reservedDiskBytes
    self.isLowPriority = isLowPriority
    self.usesLandlock = usesLandlock
    self.continuous = continuous
  }
}

package struct ContinuousLimits: Sendable {
  package var stateBytesMax: Int
  package var recordBytesMax: Int
  /// The CPU time of one call.
  package var timeLimit: Duration

  package init(stateBytesMax: Int, recordBytesMax: Int, timeLimit: Duration) {
    self.stateBytesMax = stateBytesMax
    self.recordBytesMax = recordBytesMax
    self.timeLimit = timeLimit
  }
}

extension ContinuousLimits: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(stateBytesMax)
    body.put(recordBytesMax)
    body.put(timeLimit)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(stateBytesMax: body.take(), recordBytesMax: body.take(), timeLimit: body.take())
  }
}

extension WorkerSetup {
  package func write(to body: inout ByteBuffer) {
    body.put(memoryBytesMax)
    body.put(memoryLimitText)
    body.put(timeLimitText)
    body.put(directory)
    body.put(temporaryBytesMax)
    body.put(reservedDiskBytes)
    body.put(isLowPriority)
    body.put(usesLandlock)
    body.put(continuous)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(
      memoryBytesMax: body.take(), memoryLimitText: body.take(), timeLimitText: body.take(),
      directory: body.take(), temporaryBytesMax: body.take(), reservedDiskBytes: body.take(),
      isLowPriority: body.take(),
      usesLandlock: body.take(), continuous: body.take(ContinuousLimits?.self))
  }
}

extension SQLError: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.writeInteger(kind.rawValue)
    body.put(message)
    body.writeInteger(clause.rawValue)
    body.put(position)
    body.put(isSkippable)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(body.readCase(), body.take(), in: body.readCase(), at: body.take(Int?.self))
    isSkippable = try body.take()
  }
}

extension FieldObservations: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(records)
    body.put(Array(notes))
    body.put(fields.count)
    for (name, field) in fields {
      body.put(name)
      body.put(field.occurred)
      body.put(field.wasText)
      body.put(field.wasNumber)
      body.put(field.isComparedWithText)
      body.put(field.isComparedWithNumber)
      body.put(field.similarName)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init()
    records = try body.take()
    notes = Set(try body.take([String].self))
    for _ in 0..<(try body.take(Int.self)) {
      let name: String = try body.take()
      var field = Field()
      field.occurred = try body.take()
      field.wasText = try body.take()
      field.wasNumber = try body.take()
      field.isComparedWithText = try body.take()
      field.isComparedWithNumber = try body.take()
      field.similarName = try body.take(String?.self)
      fields[name] = field
    }
  }
}

// MARK: - Filters

extension FilterSpec: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(pinned)
    body.put(condition)
    body.put(projection)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let spec = try FilterSpec(
      pinned: body.take(String?.self), condition: body.take(String?.self),
      projection: body.take(String?.self))
    guard let spec else { throw .malformed }
    self = spec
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

extension FilterResult: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(end)
    body.put(matches)
    body.put(failures)
    body.put(fields)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init(end: try body.take())
    matches = try body.take()
    failures = try body.take()
    fields = try body.take()
  }
}

// MARK: - Statements

extension SQLStatement: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(text)
    body.put(parameters.map { ByteBuffer(bytes: $0) })
    body.writeInteger(format.rawValue)
    body.put(rowsMax.map { Int64($0) })
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(
      text: body.take(), parameters: body.take(ByteBuffer?.self).map { Array(buffer: $0) },
      format: body.readCase(), rowsMax: body.take(Int64?.self).map { Int($0) })
  }
}

extension TableScan: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(id)
    body.put(stream)
    body.put(shards)
    body.put(offsets)
    body.put(timesMilliseconds)
    body.put(key.map { ByteBuffer(bytes: $0) })
    body.put(newestCount)
    body.put(equalFields)
    body.put(groupKeys)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    try self.init(id: body.take(), stream: body.take())
    shards = try body.take()
    offsets = try body.take()
    timesMilliseconds = try body.take()
    key = try body.take(ByteBuffer?.self).map { Array(buffer: $0) }
    newestCount = try body.take()
    equalFields = try body.take()
    groupKeys = try body.take()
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
