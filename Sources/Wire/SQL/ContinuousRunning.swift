// The interface through which the server runs continuous queries and views, and reads the rows of views.
import NIOCore

/// Where a session keeps its state.
package enum StateLocation: Sendable, Equatable {
  /// A file that outlives the session. The name consists of ASCII letters, digits, `-` and `_`, and must never be used
  /// for another definition. A missing, damaged or incompatible file is replaced by an empty one.
  case file(name: String)
  /// An empty state that ends with the session, for previews and live ad-hoc statements. Steps return no `changes`.
  case temporary
}

/// The last commit of a state file.
package struct StateVersion: Sendable, Equatable {
  /// Zero for an empty file.
  package var step: Int64
  /// Bytes that the caller stores with the commit, such as its journal offset and the cursor of a view's changes.
  package var checkpoint: ByteBuffer

  package init(step: Int64 = 0, checkpoint: ByteBuffer = ByteBuffer()) {
    self.step = step
    self.checkpoint = checkpoint
  }
}

/// What a session found when it opened.
package struct SessionOpening: Sendable {
  package var plan: ContinuousPlan
  /// The file can be behind the journal by any number of steps, because commits are not synced to disk.
  package var version: StateVersion
  package var size: StateSize

  package init(plan: ContinuousPlan, version: StateVersion, size: StateSize) {
    self.plan = plan
    self.version = version
    self.size = size
  }
}

/// A read of a view's committed rows.
package struct RowsRequest: Sendable {
  package enum Selection: Sendable, Equatable {
    case key(ByteBuffer)
    /// The rows whose keys follow `after` in byte order. A page ends at either limit, and has at least one row if any
    /// remains.
    case page(after: ByteBuffer?, rowsMax: Int, bytesMax: Int)
  }

  /// The number of snapshots that a session can hold. A request for another one fails as `busy`.
  package static let snapshotsMax = 32

  package var selection: Selection
  /// Nil reads the latest commit. Otherwise a number that the caller chooses: its first use pins the latest commit,
  /// and later uses read that same commit until `release(snapshot:)`. Steps continue meanwhile.
  package var snapshot: Int?

  package init(_ selection: Selection, snapshot: Int? = nil) {
    self.selection = selection
    self.snapshot = snapshot
  }
}

package struct RowsPage: Sendable {
  /// In byte order of their keys.
  package var rows: [OutputRecord]
  /// Whether rows follow the last one of a page.
  package var hasMore: Bool
  /// The commit that the rows belong to.
  package var version: StateVersion

  package init(rows: [OutputRecord], hasMore: Bool, version: StateVersion) {
    self.rows = rows
    self.hasMore = hasMore
    self.version = version
  }
}

/// One query or view with its state, in a worker process.
///
/// Methods may be called on any thread and run in the order of the calls, so a caller need not wait for the reply to
/// `commit` before it calls `step`. Each reply is called once, on any thread, and never within the call.
///
/// `step` and `replay` work inside a transaction that lasts until `commit`. If one of these three fails, the session
/// is closed, its transaction is rolled back, and later calls fail as `unavailable`. After an error of the kind
/// `unavailable`, `busy` or `diskFull`, the caller opens a new session and replays the journal from that session's
/// version. Any other kind is the statement's own failure, which the same step would repeat.
package protocol ContinuousSession: AnyObject, Sendable {
  /// Evaluates one step. The previous step or replay must have been followed by `commit`.
  func step(
    _ step: ContinuousStep, reply: @escaping @Sendable (Result<StepResult, SQLError>) -> Void)
  /// Applies elements of earlier results' `changes`, about 4 MiB at most, without running the statement. Any number of
  /// calls can precede a `commit`. The first step afterwards reports `hasMore` and the next times, so run one even
  /// without records.
  func replay(_ changes: [ByteBuffer], reply: @escaping @Sendable (SQLError?) -> Void)
  /// Commits the open transaction, if any, and stores `version` with it.
  func commit(_ version: StateVersion, reply: @escaping @Sendable (SQLError?) -> Void)
  /// Reads a view's rows. It never sees an open transaction, and its own failure does not close the session.
  func rows(_ request: RowsRequest, reply: @escaping @Sendable (Result<RowsPage, SQLError>) -> Void)
  func release(snapshot: Int)
  /// Ends the session after the calls that precede this one, and rolls back an open transaction. Every session must be
  /// closed. Further calls have no effect.
  func close()
}

/// Runs continuous statements outside the server process. Replies run on any thread, and never within the call.
package protocol ContinuousRunner: AnyObject, Sendable {
  /// Checks that the definition can be maintained correctly. An error of the kind `invalid` contains advice.
  func validate(
    _ definition: ContinuousDefinition,
    reply: @escaping @Sendable (Result<ContinuousPlan, SQLError>) -> Void)

  /// Validates the definition and opens its state. An earlier session on the same file is closed first.
  /// - Parameters:
  ///   - lost: Called at most once, if the session's worker ends other than during the session's own `step`, `replay`
  ///     or `commit`. The session is then closed, and calls that were waiting fail. It can also follow `close`.
  ///   - reply: Fails as `busy` if the node has reached its limit on sessions. After a failure the session is closed.
  func open(
    _ definition: ContinuousDefinition, state: StateLocation,
    lost: @escaping @Sendable (SQLError) -> Void,
    reply: @escaping @Sendable (Result<SessionOpening, SQLError>) -> Void
  ) -> any ContinuousSession

  /// Closes any session on the file and deletes the file. A later `open` of the same name finds an empty state.
  func removeState(named name: String)

  /// Lists the state files, so that the caller can remove those of statements that were deleted or have moved.
  func listStates(reply: @escaping @Sendable ([String]) -> Void)
}
