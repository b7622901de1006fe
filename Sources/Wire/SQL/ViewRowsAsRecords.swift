// Presents the rows of a view as records, for ad-hoc statements and `latest` joins.
import NIOCore

extension ScanBatch {
  /// Returns the rows as records of shard 0, each with its group's key, or nil if there are none.
  ///
  /// An ad-hoc scan of a view gets the pages of one snapshot in this form, numbered consecutively from zero. A join
  /// gets them as batches of its `latest` input, and then the view's changes from the snapshot's commit onwards.
  package init?(rows: [OutputRecord], startingAt start: Offset, time: Timestamp) {
    guard !rows.isEmpty else { return nil }
    var builder = FrameBuilder(
      extras: .none, valuesBytesHint: rows.reduce(0) { $0 + $1.value.readableBytes + 1 })
    for row in rows { row.append(to: &builder) }
    let frame = builder.finish().seal(
      shard: ShardID(0), baseOffset: start, epoch: Epoch(0), timestamp: time)
    self.init(shard: 0, chunk: FrameChunk([frame]), range: start..<start + rows.count)
  }
}

extension OutputRecord {
  /// Adds the record to a frame as a JSON value with its key.
  package func append(to builder: inout FrameBuilder) {
    value.withUnsafeReadableBytes { value in
      guard let key else { return builder.append(value, RecordAttributes()) }
      key.withUnsafeReadableBytes { key in
        var attributes = RecordAttributes()
        attributes.key = key
        builder.append(value, attributes)
      }
    }
  }
}
