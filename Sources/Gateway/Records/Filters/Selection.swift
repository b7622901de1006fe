// The result of a SQL filter for a range of records, and how encoders look up each record in it.
import NIOCore
import Wire

/// The result of a SQL filter for consecutive records of one shard.
final class Selection {
  let result: FilterResult
  /// The approximate stored size of the evaluated records.
  let scannedBytes: Int

  /// - Parameter start: The first record of `chunk` that was evaluated.
  init(_ result: FilterResult, of chunk: FrameChunk, from start: Offset) {
    self.result = result
    scannedBytes =
      chunk.byteCount * result.end.distance(from: start)
      / max(1, chunk.end.distance(from: chunk.start))
  }

  /// The offset after the last evaluated record.
  var end: Offset { result.end }
  /// Whether no record matched or raised an error.
  var isEmpty: Bool { result.matches.isEmpty && result.failures.isEmpty }
  /// The size of the values that `select` produced.
  var projectedBytes: Int { result.matches.reduce(0) { $0 + ($1.value?.readableBytes ?? 0) } }
}

/// What a read does with one record.
enum Verdict {
  case match
  case noMatch
  /// The filter raised an error, so the record is skipped and reported.
  case failure
}

/// Looks up records in a `Selection`, in ascending order. Without a selection, every record matches.
struct SelectionCursor {
  private let selection: Selection?
  private var nextMatch = 0
  private var nextFailure = 0
  /// The offset at which the caller must stop, because later records were not evaluated.
  let end: Offset

  init(_ selection: Selection?) {
    self.selection = selection
    end = selection?.end ?? Offset(.max)
  }

  @inline(__always)
  mutating func verdict(at offset: Offset) -> Verdict {
    guard let selection else { return .match }
    return seek(offset, selection.result.matches, selection.result.failures)
  }

  private mutating func seek(
    _ offset: Offset, _ matches: [FilterResult.Match], _ failures: [FilterResult.Failure]
  ) -> Verdict {
    while nextMatch < matches.count, matches[nextMatch].offset < offset { nextMatch += 1 }
    if nextMatch < matches.count, matches[nextMatch].offset == offset { return .match }
    while nextFailure < failures.count, failures[nextFailure].offset < offset { nextFailure += 1 }
    return nextFailure < failures.count && failures[nextFailure].offset == offset
      ? .failure : .noMatch
  }

  /// After the verdict `match`, the value that replaces the record's, or nil if there is no `select`.
  @inline(__always)
  var projection: ByteBuffer? { selection?.result.matches[nextMatch].value }

  /// After the verdict `failure`, the report for the client.
  func skippedRecord(shard: Int) -> SkippedRecord {
    guard let failure = selection?.result.failures[nextFailure] else {
      preconditionFailure("only a SQL filter raises errors")
    }
    return SkippedRecord(shard: shard, offset: failure.offset, message: failure.message)
  }
}
