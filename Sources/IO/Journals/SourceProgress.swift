// What a source connector tells the views that read its streams.
import Wire

package struct SourceProgress: Sendable {
  /// Whether the source is paused, has failed or waits for a retry.
  package var isStopped = false
  /// For each stream that was asked about, by incarnation: offsets that are at the end of one commit in all of them,
  /// and that include every record which was visible before the question. A stream is omitted while it is in the
  /// middle of a snapshot, or of a commit that could not be completed yet.
  package var ends: [UInt64: [Offset]] = [:]

  package init(isStopped: Bool = false) { self.isStopped = isStopped }
}
