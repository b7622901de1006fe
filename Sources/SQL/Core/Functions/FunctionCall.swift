// The arguments and result of one call of a SQL function.
import CSQLite
import NIOCore
import Wire

struct FunctionCall {
  let context: OpaquePointer?
  let arguments: UnsafeBufferPointer<OpaquePointer?>

  /// Calls `body` from a callback of SQLite, and reports its error.
  @inline(always)
  static func run(
    _ context: OpaquePointer?, _ count: Int32 = 0,
    _ arguments: UnsafeMutablePointer<OpaquePointer?>? = nil,
    _ body: (FunctionCall) throws(SQLError) -> Void
  ) {
    let call = FunctionCall(
      context: context, arguments: UnsafeBufferPointer(start: arguments, count: Int(count)))
    do {
      try body(call)
    } catch {
      sqlite3_result_error_code(context, call.connection.fail(error))
    }
  }

  var connection: SQLConnection { .from(sqlite3_user_data(context)) }
  var count: Int { arguments.count }

  @inline(always)
  subscript(index: Int) -> SQLValue { SQLValue(arguments[index]) }

  /// Returns an argument as text, or nil if it is NULL.
  @inline(always)
  func text(_ index: Int) -> RawBytes? {
    sqlite3_value_type(arguments[index]) == SQLITE_NULL ? nil : SQLValue.bytes(of: arguments[index])
  }

  /// Sets the result, which is NULL by default.
  @inline(always)
  func finish(_ value: SQLValue) { value.setResult(of: context) }

  func warn(_ note: String) { connection.notes.insert(note) }

  /// See `SQLConnection.reject`. The error shows the argument at `index`.
  func reject(_ message: String, at index: Int = 0) throws(SQLError) {
    try connection.reject(message, value: index < count ? self[index] : .null)
  }

  func rejectOverflow() throws(SQLError) {
    guard connection.isExact else { return }
    try reject("Integer overflow. For an approximate result, cast an operand to double precision.")
  }

  func rejectDivisionByZero() throws(SQLError) {
    try connection.reject("Division by zero. For NULL instead, divide by nullif(x, 0).")
  }

  func finish(_ text: String) {
    var text = text
    text.withUTF8 { finish(.text(RawBytes($0))) }
  }

  /// Returns what `write` appends to an empty buffer. The bytes are valid until the next function uses the buffer.
  func build(_ write: (inout ByteBuffer) throws(SQLError) -> Void) throws(SQLError) -> RawBytes {
    let connection = connection
    // The buffer does not count against the memory limit, so a large one is not kept.
    if connection.scratch.capacity > 1 << 16 { connection.scratch = ByteBuffer() }
    connection.scratch.clear()
    try write(&connection.scratch)
    return connection.scratch.rawBytes
  }

  /// Appends an argument as JSON.
  func writeJSON(_ index: Int, into buffer: inout ByteBuffer) throws(SQLError) {
    if let loss = self[index].writeJSON(into: &buffer) {
      connection.notes.insert(loss.note(about: "An argument of a JSON function"))
    }
    guard buffer.readableBytes <= 256 << 20 else { throw .outOfMemory }
  }

  /// Returns the state of the current group, which starts as zero bytes. In a finalizer, it is nil for an empty group.
  func state<State: BitwiseCopyable>(_ type: State.Type) throws(SQLError) -> UnsafeMutablePointer<
    State
  >? {
    let size = count == 0 ? 0 : MemoryLayout<State>.size
    let state = sqlite3_aggregate_context(context, Int32(size))
    if state == nil, size > 0 { throw .outOfMemory }
    return state?.assumingMemoryBound(to: type)
  }
}

struct SQLFunction: Sendable {
  typealias Step =
    @convention(c) (OpaquePointer?, Int32, UnsafeMutablePointer<OpaquePointer?>?) -> Void
  typealias Finalizer = @convention(c) (OpaquePointer?) -> Void

  let name: String
  /// The accepted numbers of arguments. -1 stands for any.
  let arities: [Int32]
  /// Set for an aggregate.
  let finalize: Finalizer?
  let step: Step
  /// Set for an aggregate that is also a window function. Its `finalize` then leaves the state as it is.
  private(set) var inverse: Step?
  /// Whether SQLite must call the function for each row, even with constant arguments.
  private(set) var hasEffects = false

  init(
    _ name: String, _ arities: Int32..., hasEffects: Bool = false, finalize: Finalizer? = nil,
    step: Step
  ) {
    self.name = name
    self.arities = arities
    self.hasEffects = hasEffects
    self.finalize = finalize
    self.step = step
  }

  init(window name: String, step: Step, inverse: Step, value: Finalizer) {
    self.init(name, 1, finalize: value, step: step)
    self.inverse = inverse
  }
}
