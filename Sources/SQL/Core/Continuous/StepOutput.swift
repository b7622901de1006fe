// Collects the output and the rejections of one step.
import NIOCore
import Wire

final class StepOutput {
  /// A point to which the output can be rolled back.
  struct Mark {
    fileprivate var records: Int
    fileprivate var bytes: Int
  }

  /// Everything but the output records, which `finish` adds.
  var result = StepResult()
  /// The limit on the key and value of one output record.
  let recordBytesMax: Int
  /// The value of each record, followed by its key.
  private var buffer = ByteBuffer()
  private var sizes: [(value: Int, key: Int?)] = []
  private var rejectedBytes = 0
  /// The time after which the step starts no further work.
  private var softEndNanoseconds: Int64
  private let softLimitNanoseconds: Int64

  /// The memory that a record or rejection needs besides its bytes.
  private static let overheadBytes = 32

  init(for step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration) {
    self.recordBytesMax = recordBytesMax
    softLimitNanoseconds = min(timeLimit / 4, .seconds(1)).nanoseconds
    softEndNanoseconds = Deadline.nowNanoseconds + softLimitNanoseconds
    result.progress = step.batches.map { .init(end: $0.records.range.lowerBound) }
  }

  var byteCount: Int { buffer.writerIndex + sizes.count * Self.overheadBytes + rejectedBytes }

  /// Whether the step has produced or run enough. An operator that leaves work undone sets `result.hasMore`.
  var isFull: Bool { hasEnoughBytes || Deadline.nowNanoseconds > softEndNanoseconds }
  var hasEnoughBytes: Bool { byteCount >= StepResult.outputBytesTarget }

  var mark: Mark { Mark(records: sizes.count, bytes: buffer.writerIndex) }

  func count(since mark: Mark) -> Int { sizes.count - mark.records }

  /// Returns the value of the first record after the mark. It is valid until the next `append`.
  func value(at mark: Mark) -> RawBytes {
    buffer.rawBytes.part(from: mark.bytes, to: mark.bytes + sizes[mark.records].value)
  }

  func rollBack(to mark: Mark) {
    sizes.removeLast(sizes.count - mark.records)
    buffer.moveWriterIndex(to: mark.bytes)
  }

  /// Begins a second attempt, which gets as much time as the first. No records may have been appended.
  func restart(from earlier: StepResult) {
    assert(sizes.isEmpty, "the first attempt has left output")
    (result, rejectedBytes) = (earlier, 0)
    softEndNanoseconds = Deadline.nowNanoseconds + softLimitNanoseconds
  }

  func append(key: RawBytes?, value: RawBytes) {
    buffer.writeBytes(value)
    if let key { buffer.writeBytes(key) }
    sizes.append((value.count, key?.count))
  }

  func checkSize(key: RawBytes?, value: RawBytes) throws(SQLError) {
    let size = (key?.count ?? 0) + value.count
    guard size > recordBytesMax else { return }
    throw SQLError(
      .failed,
      "A result row has \(size) bytes with its key. The limit for a record is \(recordBytesMax). "
        + "Select fewer or smaller columns.")
  }

  func reject(
    _ row: RecordRow, ofInput input: Int, _ reason: RejectedRecord.Reason, _ message: String,
    stored: OutputRecord? = nil
  ) {
    result.rejected.append(
      RejectedRecord(
        input: input, shard: Int(row.shard), offset: row.streamOffset,
        reason: reason, message: message, stored: stored))
    rejectedBytes += Self.overheadBytes + message.utf8.count + (stored?.value.readableBytes ?? 0)
  }

  func finish() -> StepResult {
    var rest = buffer
    result.output = sizes.map { size in
      let value = rest.readSlice(length: size.value) ?? ByteBuffer()
      return OutputRecord(key: size.key.flatMap { rest.readSlice(length: $0) }, value: value)
    }
    assert(rest.readableBytes == 0, "some output belongs to no record")
    return result
  }
}
