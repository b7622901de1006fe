// How far a query has processed its inputs.
import NIOCore
import Wire

package struct InputPosition: Equatable, Sendable {
  package struct Table: Equatable, Sendable {
    /// The next offset of each shard.
    package var offsets: [Offset]
    /// The highest event time that each shard has reported.
    var highestTimes: [Int64?]
    /// Set while the table is being filled with current rows, which precede the changes from `offsets` on.
    var seed: Seed?
    /// The `ContinuousDefinition.statementNumber` of the statement that reads the table.
    var statement: Int64 = 0
  }

  struct Seed: Equatable, Sendable {
    /// The key of the last row that was taken in, or nil before the first page.
    var after: ByteBuffer?
  }

  /// Indexed like `ContinuousPlan.inputs`.
  package var tables: [Table]
  /// The watermark of the last step.
  package var watermarkMilliseconds: Int64?

  /// - Parameter starts: The first offsets of each input, and whether it must first be filled with a view's rows.
  init(starts: [(offsets: [Offset], isSeeded: Bool)], statement: Int64 = 0) {
    tables = starts.map { offsets, isSeeded in
      Table(
        offsets: offsets, highestTimes: offsets.map { _ in nil }, seed: isSeeded ? Seed() : nil,
        statement: statement)
    }
  }

  init(tables: [Table], watermarkMilliseconds: Int64?) {
    self.tables = tables
    self.watermarkMilliseconds = watermarkMilliseconds
  }

  subscript(shard: InputShard) -> Offset {
    get { tables[shard.input].offsets[shard.shard] }
    set { tables[shard.input].offsets[shard.shard] = newValue }
  }

  /// Whether the inputs for which `tails` has shards are filled and read up to there.
  func hasReached(_ tails: [[Offset]]) -> Bool {
    lag(behind: tails) == 0 && zip(tables, tails).allSatisfy { $0.seed == nil || $1.isEmpty }
  }

  /// Returns the position once all of `batches` have been taken in.
  func after(_ batches: [ContinuousStep.Batch]) -> InputPosition {
    var reached = self
    for batch in batches {
      reached[InputShard(input: batch.input, shard: batch.records.shard)] =
        batch.records.range.upperBound
    }
    return reached
  }

  /// The number of records between this position and `tails`.
  func lag(behind tails: [[Offset]]) -> Int {
    zip(tables, tails).reduce(0) { lag, table in
      zip(table.0.offsets, table.1).reduce(lag) { $0 + max($1.0, $1.1).distance(from: $1.0) }
    }
  }
}

/// One shard of one input.
struct InputShard: Hashable, Sendable {
  var input: Int
  var shard: Int
}
