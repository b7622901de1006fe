// Remembers the commits of a source at which several views have to stop. See docs/design/connectors.md#tables.
import EngineCore
import Synchronization
import Wire

/// A commit of a source that a reader needs some views to publish by itself, instead of together with later ones.
struct CommitMark: Sendable {
  /// Increases with each mark of a source, also after the source has moved to another node.
  var id: Int64
  /// See `SourceProgress.ends`.
  var ends: [UInt64: [Offset]]
  /// The incarnations of the views that have to stop.
  var views: Set<UInt64>
}

/// What a reader asks of a source's marks.
struct MarkRequest: Sendable {
  /// The incarnation of the view that asks, or nil for a statement.
  var view: UInt64?
  /// The last mark that the reader has passed.
  var after: Int64
  /// The views of a new mark, which is set unless an earlier one awaits the reader. If this is empty, none is set.
  var views: Set<UInt64>
}

/// Thread-safe. The marks are only in memory, because a reader that loses one sets another.
final class CommitMarks: Sendable {
  /// For each source. A view remembers its changes at as many marks.
  static let countMax = 64

  /// Bounds the memory for sources that were deleted or have moved.
  private static let lifetimeMilliseconds: Int64 = 3_600_000

  /// By the incarnation of the source, in the order of their IDs.
  private let marks = Mutex<[UInt64: [CommitMark]]>([:])

  /// Returns the oldest mark that awaits the reader, or a new one.
  /// - Parameter ends: The source's current commit, or nil if a stream is not at one. No other answer of the source
  ///   may come between finding it and this call.
  func answer(
    _ request: MarkRequest, of source: UInt64, at ends: [UInt64: [Offset]]?, now: Timestamp
  ) -> CommitMark? {
    marks.withLock { marks in
      let later = marks[source, default: []].filter { $0.id > request.after }
      if let view = request.view, let next = later.first(where: { $0.views.contains(view) }) {
        return next
      }
      guard let ends, !request.views.isEmpty else { return nil }
      if let last = later.last, last.ends == ends, last.views == request.views { return last }
      let id = max(now.milliseconds * 1000, (marks[source]?.last?.id ?? 0) + 1, request.after + 1)
      let mark = CommitMark(id: id, ends: ends, views: request.views)
      marks = marks.filter { $0.value.last?.id ?? 0 > id - Self.lifetimeMilliseconds * 1000 }
      marks[source] = marks[source, default: []].suffix(Self.countMax - 1) + [mark]
      return mark
    }
  }
}

/// A state that a view has published.
struct PublishedCommit: Sendable {
  /// The next offsets of each input of the current statement.
  var inputs: [[Offset]]
  /// The offset that follows the state's last change in the view's stream.
  var changes: Offset
}
