// Encodes and decodes the steps and rows of continuous queries and views.
import NIOCore
import Wire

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
    code(&failedRows)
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
