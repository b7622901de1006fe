// Runs the statement for the windows and source records that one step completes, and handles their failures.
import CSQLite
import NIOCore
import Wire

/// A failure ends the query only if it is the first run of its step. After other runs it just ends the step, so that
/// their output is delivered, and so that the failing run gets a whole step's time in the next one.
struct Emitter {
  private let writer: QueryOutputWriter
  private let state: StateFile
  private let output: StepOutput
  private let skipsFailure: Bool
  /// The positions of the parameters `:start` and `:end`, with any prefix.
  private let startParameters, endParameters: [Int32]
  private var hasRun = false
  private var hasSkipped = false
  /// The step has then not updated the lookup tables.
  private var isAfterLastPart = false

  init(
    _ statement: ContinuousStatement, writer: QueryOutputWriter, state: StateFile,
    step: ContinuousStep,
    output: StepOutput
  ) {
    self.writer = writer
    self.state = state
    self.output = output
    skipsFailure = step.skipsFailedWindow
    func positions(of name: String) -> [Int32] {
      [":", "@", "$"].map { sqlite3_bind_parameter_index(statement.compiled.handle, $0 + name) }
        .filter { $0 > 0 }
    }
    (startParameters, endParameters) = (positions(of: "start"), positions(of: "end"))
  }

  private var mustStop: Bool { hasSkipped || isAfterLastPart || (hasRun && output.isFull) }

  /// Runs the statement over the records that its tables show.
  /// - Parameter group: The key of a session.
  /// - Returns: False if the step must end and leave this window to the next one.
  mutating func emit(window: Range<Int64>, group: RawBytes? = nil) throws(SQLError) -> Bool {
    guard !mustStop else { return false }
    let handle = writer.statement.handle
    let written = hasRun ? 0 : try Self.writtenRows(in: state)
    for position in startParameters { sqlite3_bind_int64(handle, position, window.lowerBound) }
    for position in endParameters { sqlite3_bind_int64(handle, position, window.upperBound) }
    var reached: Int64 = 0
    do {
      reached = try writer.writeRows(defaultKey: nil, after: written, to: output)
    } catch {
      guard isStatementFailure(error) else { throw error }
      guard skipsFailure || !hasRun else { return false }
      let subject = group.map { "The session of \($0.string.prefix(100))" } ?? "The window"
      let description =
        "\(subject) from \(EventTime.format(window.lowerBound)) to "
        + "\(EventTime.format(window.upperBound)) failed. \(Self.explain(error))"
      guard skipsFailure else {
        throw Self.skippable(
          error.kind == .limitExceeded ? .limitExceeded : .failed,
          "\(description) To drop this window, resume with skip=true.")
      }
      output.result.skippedWindow = description
      hasSkipped = true
    }
    if reached != written { try state.put(EventTimeKey.writtenRows.prefix, number: reached) }
    hasRun = true
    isAfterLastPart = written > 0
    return reached == 0
  }

  /// The number of rows that earlier steps have written of the next window's result.
  static func writtenRows(in state: StateFile) throws(SQLError) -> Int64 {
    try state.number(at: EventTimeKey.writtenRows.prefix)
  }

  /// Runs the statement for the source record of an interval join, and rejects the record if that fails.
  /// - Returns: False if the step must end and leave this record to the next one.
  mutating func emit(source row: RecordRow) throws(SQLError) -> Bool {
    guard !mustStop else { return false }
    do {
      try writer.writeRows(defaultKey: row.key, to: output)
    } catch {
      guard isStatementFailure(error) else { throw error }
      if !error.isCausedByRecord {
        guard skipsFailure || !hasRun else { return false }
        guard skipsFailure else {
          throw Self.skippable(
            .limitExceeded,
            "The join failed for the record at offset \(row.offset) of shard \(row.shard). "
              + "\(Self.explain(error)) To reject this record, resume with skip=true.")
        }
        hasSkipped = true
      }
      output.reject(row, ofInput: 0, .error, Self.explain(error), stored: Self.stored(row))
    }
    hasRun = true
    return true
  }

  /// Whether the step can continue after the error.
  private func isStatementFailure(_ error: SQLError) -> Bool {
    (error.isCausedByRecord || error.kind == .limitExceeded) && state.isInTransaction
  }

  private static func skippable(_ kind: SQLError.Kind, _ message: String) -> SQLError {
    var error = SQLError(kind, message)
    error.isSkippable = true
    return error
  }

  private static func explain(_ error: SQLError) -> String {
    guard error == .interrupted, let limit = SQLEngine.limitTexts.withLock({ $0?.time }) else {
      return error.message
    }
    return "The time limit of \(limit) was exceeded."
  }

  private static func stored(_ row: RecordRow) -> OutputRecord {
    var value = ByteBuffer()
    if row.isJSON {
      value.writeBytes(row.value)
    } else {
      row.withValue { _ = $0.writeJSON(into: &value) }
    }
    return OutputRecord(key: row.key.map { ByteBuffer(bytes: $0) }, value: value)
  }
}
