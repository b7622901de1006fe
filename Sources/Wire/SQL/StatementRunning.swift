// The interface through which the server runs ad-hoc SQL statements over streams.
import NIOCore

package struct SQLStatement: Sendable {
  /// The encoding of result rows. Every row ends with a line break.
  package enum RowFormat: UInt8, Sendable {
    /// A JSON array of values.
    case array
    /// A JSON object keyed by column name.
    case object
    /// An RFC 4180 line that is safe to open in a spreadsheet. The first row is the header.
    case csv
    /// Like `csv`, but text that looks like a formula stays unchanged.
    case verbatimCSV

    package var isCSV: Bool { self == .csv || self == .verbatimCSV }
  }

  package var text: String
  /// The JSON text of an object of named parameters or an array of positional ones.
  package var parameters: [UInt8]?
  package var format: RowFormat
  /// If set, a result with more rows is an error.
  package var rowsMax: Int?
  /// Whether the statement comes from a ticket, and decides what its holder may see.
  package var isTicket = false
  /// The name of the client's token. It is not sent to the worker.
  package var client: String?

  package init(text: String, parameters: [UInt8]?, format: RowFormat, rowsMax: Int?) {
    self.text = text
    self.parameters = parameters
    self.format = format
    self.rowsMax = rowsMax
  }
}

/// One scan of a stream. The bounds are inclusive hints for the indexes, and the statement checks each record again.
package struct TableScan: Sendable {
  /// Unique within the statement.
  package var id: Int
  package var stream: String
  package var shards: ClosedRange<Int64> = .min ... .max
  package var offsets: ClosedRange<Int64> = .min ... .max
  package var timesMilliseconds: ClosedRange<Int64> = .min ... .max
  package var key: [UInt8]?
  /// Fields that must equal a value, and for each the key that a view grouped by it has for that value.
  package var equalFields: [String] = []
  package var groupKeys: [ByteBuffer] = []
  /// If set, only this many of each shard's last records within the bounds are needed.
  package var newestCount: Int?

  package init(id: Int, stream: String) {
    self.id = id
    self.stream = stream
  }
}

/// The records of `chunk` whose offsets are in `range`.
package struct ScanBatch: Sendable {
  package var shard: Int
  package var chunk: FrameChunk
  package var range: Range<Offset>

  package init(shard: Int, chunk: FrameChunk, range: Range<Offset>) {
    self.shard = shard
    self.chunk = chunk
    self.range = range
  }
}

/// Supplies a statement's records and receives its result. Methods are called on any thread, one call at a time.
/// Each reply must be called once, on any thread, unless the statement has been cancelled.
package protocol StatementDelegate: AnyObject, Sendable {
  /// Authorizes a table name and fixes the stream's tails for the rest of the statement. The reply has the table's
  /// declared columns, or the error that ends the statement, to which the runner adds the position.
  func open(stream: String, reply: @escaping @Sendable (Result<DeclaredTable, SQLError>) -> Void)
  /// Supplies the scan's next records, or nil at its end. To report a failed read, cancel the statement instead.
  func next(_ scan: TableScan, reply: @escaping @Sendable (ScanBatch?) -> Void)
  /// Reports that the statement needs no more records from this scan.
  func close(_ scan: TableScan)
  /// Receives the column names, once and before any row.
  func columns(_ names: [String])
  /// Receives the warnings so far, before the first rows of a statement that is still running.
  func earlyWarnings(_ warnings: [String])
  /// Receives complete encoded rows. The statement continues when `resume` is called.
  func rows(_ encoded: ByteBuffer, count: Int, resume: @escaping @Sendable () -> Void)
  /// The last call, unless the statement has been cancelled.
  func finish(_ result: Result<FieldObservations, SQLError>)
}

package protocol RunningStatement: AnyObject, Sendable {
  /// Stops the statement and frees its worker. May be called on any thread and more than once.
  func cancel()
  /// Reports whether the delegate is withholding a reply for its client's sake. Other statements can run meanwhile.
  func setPaused(_ isPaused: Bool)
}

/// Runs read-only statements outside the server process.
package protocol StatementRunner: AnyObject, Sendable {
  func run(_ statement: SQLStatement, delegate: any StatementDelegate) -> any RunningStatement
}
