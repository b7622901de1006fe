// The input and the result of one step of a continuous query or view.
//
// The watermark moves only between steps, and the caller moves it:
//
// 1. A step first adopts its watermark, and emits the windows and interval joins that this watermark completes.
// 2. The step then takes in its records and judges them against that watermark, so the records of one step never make
//    each other late.
// 3. The result reports the highest event time of each batch. From these the caller computes the next step's watermark:
//    the minimum, over the shards that are not idle, of the highest time minus the lateness. A shard that has unread
//    records is never idle, and prevents any advance until it has reported a time.
// 4. If that watermark has reached `nextCloseMilliseconds`, the caller runs another step even without records.
//
// The watermark therefore depends only on records that were already taken in. A record that is at most the lateness
// behind the earlier records of its own shard is never late, however the history is divided into steps, unless the
// shard was idle before the record arrived.
import NIOCore

package struct ContinuousStep: Sendable {
  package struct Batch: Sendable {
    /// An index into `ContinuousPlan.inputs`.
    package var input: Int
    package var records: ScanBatch

    package init(input: Int, records: ScanBatch) {
      self.input = input
      self.records = records
    }
  }

  /// A request to restate a part of the state, so that the journal can be trimmed.
  ///
  /// A sweep begins with a nil `position` and continues in later steps until a result has `SweepProgress.finished`.
  /// Replaying the changes of all steps from the sweep's first one onwards into an empty file then gives the state.
  package struct Sweep: Sendable {
    /// The position from the previous result. It stays valid when the session is reopened.
    package var position: ByteBuffer?
    /// The approximate size of the additional changes.
    package var bytesMax: Int

    package init(position: ByteBuffer?, bytesMax: Int) {
      self.position = position
      self.bytesMax = bytesMax
    }
  }

  /// At most one batch for each input and shard, and about 4 MiB in total. Batches of `latest` inputs are applied
  /// first and completely. The others are processed in the order given.
  package var batches: [Batch]
  /// The event time before which no more records are expected, or nil if there is none yet. A value below an earlier
  /// step's has no effect. `Int64.max` ends a preview: it completes everything, after the step's records.
  package var watermarkMilliseconds: Int64?
  /// The wall-clock time, which `keep`, `refresh` and a view's `now()` use.
  package var nowMilliseconds: Int64
  /// The time up to which `keep` may drop groups once the batches are taken in: no earlier record remains unread.
  package var expiryMilliseconds: Int64
  /// The event time that a reader applies to the output of a per-record query. Each batch then reports that time.
  package var outputTime: String?
  /// Drops the first window that fails in this step, instead of failing the step.
  package var skipsFailedWindow = false
  package var sweep: Sweep?
  /// Whether the inputs may be in the middle of a source's transaction or snapshot after these batches. A view with
  /// `publishesCommits` then holds its changes back until it has finished a step that is not partial.
  package var isPartial = false
  /// Whether a view with `refreshMilliseconds` runs its statement without waiting for the end of its interval.
  package var refreshesNow = false

  package init(batches: [Batch], watermarkMilliseconds: Int64? = nil, nowMilliseconds: Int64) {
    self.batches = batches
    self.watermarkMilliseconds = watermarkMilliseconds
    self.nowMilliseconds = nowMilliseconds
    expiryMilliseconds = nowMilliseconds
  }
}

/// An output record of a query, a change of a view, or a row of a view.
package struct OutputRecord: Sendable, Equatable {
  /// Always set for a view, where it identifies the group.
  package var key: ByteBuffer?
  /// A JSON object on one line, without a line break. The change that removes a view's row is `null`.
  package var value: ByteBuffer

  package init(key: ByteBuffer?, value: ByteBuffer) {
    self.key = key
    self.value = value
  }
}

/// An input record that has no effect on the results.
package struct RejectedRecord: Sendable, Equatable {
  package enum Reason: UInt8, Sendable, CaseIterable {
    case late
    /// The event time is NULL, or is neither a number nor RFC 3339 text.
    case missingTime
    /// The event time is more than an hour after the record's `_time`.
    case futureTime
    /// The record made the statement raise an error.
    case error

    /// The name in statuses, metric labels and dead letters.
    package var name: String {
      switch self {
      case .late: "late"
      case .missingTime: "missing_time"
      case .futureTime: "future_time"
      case .error: "error"
      }
    }
  }

  /// An index into `ContinuousPlan.inputs`.
  package var input: Int
  package var shard: Int
  package var offset: Offset
  package var reason: Reason
  package var message: String
  /// Nil if the record is in one of the step's batches. The source record of an interval join can fail in a later
  /// step, and this is then its key and what was stored of its value.
  package var stored: OutputRecord?

  package init(
    input: Int, shard: Int, offset: Offset, reason: Reason, message: String,
    stored: OutputRecord? = nil
  ) {
    self.input = input
    self.shard = shard
    self.offset = offset
    self.reason = reason
    self.message = message
    self.stored = stored
  }
}

package struct StateSize: Sendable, Equatable {
  /// The bytes in use in the state file.
  package var bytes: Int
  /// The rows of a view, or the records that a query holds for windows and joins.
  package var rows: Int
  /// One for each of `ContinuousPlan.stages`: the result rows and the input rows that the stage stores.
  package var stageRows: [Int] = []
  /// The current rows of input tables for which the statement raises an error.
  package var failedRows = 0

  package init(bytes: Int = 0, rows: Int = 0) {
    self.bytes = bytes
    self.rows = rows
  }
}

package struct StepResult: Sendable {
  package struct BatchProgress: Sendable, Equatable {
    /// The offset after the last record that was taken in. It is before the end of the batch only if `hasMore` is set,
    /// and the caller then supplies the remainder again.
    package var end: Offset
    /// The highest valid event time of those records, including late ones. Nil if there is none.
    package var highestTimeMilliseconds: Int64?

    package init(end: Offset, highestTimeMilliseconds: Int64? = nil) {
      self.end = end
      self.highestTimeMilliseconds = highestTimeMilliseconds
    }
  }

  package enum SweepProgress: Sendable, Equatable {
    case continues(at: ByteBuffer)
    case finished
  }

  /// A step stops producing output when it has about this much.
  package static let outputBytesTarget = 4 << 20
  /// The size of an element of `changes`, unless it consists of one larger entry.
  package static let changeBytesTarget = 256 << 10

  /// One entry for each of the step's batches, in the same order.
  package var progress: [BatchProgress] = []
  /// In the order in which they must be appended. A view has at most one for each key.
  package var output: [OutputRecord] = []
  /// The opaque changes of the state, to be stored in the journal and passed to `replay` in the same order.
  package var changes: [ByteBuffer] = []
  package var rejected: [RejectedRecord] = []
  /// Whether the step stopped early. The caller must run another step, even if it has no new records.
  package var hasMore = false
  /// The lowest watermark at which a step without records has work to do, or nil if nothing waits for the watermark.
  package var nextCloseMilliseconds: Int64?
  /// A time at or before the start of every open session.
  package var earliestOpenMilliseconds: Int64?
  /// The wall-clock time at which `keep`, `refresh` or `now()` next changes a view, for which the caller runs a step.
  package var nextExpiryMilliseconds: Int64?
  /// Whether the rows of a view with `refreshMilliseconds` lack records that it has taken in.
  package var awaitsRefresh = false
  /// A description of the window that `skipsFailedWindow` dropped, with its error.
  package var skippedWindow: String?
  /// Set if the step had a `sweep`.
  package var sweep: SweepProgress?
  /// The size after this step.
  package var size = StateSize()
  /// What this step saw of the fields that the statement names.
  package var fields = FieldObservations()

  package init() {}
}
