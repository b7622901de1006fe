// The operations on a source's streams that need the catalog or the rows of a table.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// Every reply runs on the connector's executor.
package struct TableAccess {
  package enum Rows { case after(ByteBuffer?), key(ByteBuffer) }
  package typealias Page = (rows: [OutputRecord], hasMore: Bool)
  package typealias Reply<Value> = (Result<Value, CheckpointFailure>) -> Void

  /// Reads rows of a table. Unless they continue an earlier page, they include all records that are durable at the
  /// time of the call. Replies with nil if the table has not caught up after a while.
  let readRows: (Stream, Rows, @escaping Reply<Page?>) -> Void
  /// Stores the properties of a JSON Schema as the stream's columns.
  package let declareColumns: (Stream, JSONValue, @escaping Reply<Void>) -> Void
  /// Records that the first snapshot of a table has begun.
  let beginLoading: (Stream, @escaping Reply<Void>) -> Void
  /// Records that the source has sent all rows, if the stream is a table.
  let complete: (Stream, @escaping Reply<Void>) -> Void

  package init(
    readRows: @escaping (Stream, Rows, @escaping Reply<Page?>) -> Void,
    declareColumns: @escaping (Stream, JSONValue, @escaping Reply<Void>) -> Void,
    beginLoading: @escaping (Stream, @escaping Reply<Void>) -> Void,
    complete: @escaping (Stream, @escaping Reply<Void>) -> Void
  ) {
    (self.readRows, self.declareColumns) = (readRows, declareColumns)
    (self.beginLoading, self.complete) = (beginLoading, complete)
  }
}
