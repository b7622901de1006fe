// Decides which of a source's commits can be in flight together, so that a crash never leaves a gap.
//
// Every commit carries the source's complete state, and recovery resumes from the latest one that it finds. A commit
// may therefore become durable only after all earlier commits. A shard guarantees this order, so consecutive
// single-frame commits to the same shard are pipelined, each with its state in the frame. Any other commit waits until
// nothing is in flight, and is then written through the journal as a group.
import DequeModule
import Wire

/// Performs no I/O. `Frame` is opaque to the queue.
///
/// Invariants: the counts are never negative, and an idle queue holds no bytes.
struct CommitQueue<Target: Hashable, Frame> {
  struct Commit {
    var frames: [(target: Target, frame: Frame, bytes: Int)]
    /// Increases with each commit.
    var number: UInt64
    /// Whether the commit must be written as a group even if it has one frame.
    var needsJournal = false
    var bytes: Int { frames.reduce(0) { $0 + $1.bytes } }
  }
  enum Step {
    /// Append the commit's only frame with the state in it. Other direct commits can be in flight.
    case direct(Commit)
    /// Append the commits as one group through the journal. Nothing else is in flight.
    case group([Commit])
  }

  private static var groupCommitsMax: Int { 1000 }
  /// The size limit of a group. A single larger commit forms a group by itself.
  private let groupBytesMax: Int
  private var waiting = Deque<Commit>()
  private var directTarget: Target?
  private var inFlight = 0
  private(set) var bytes = 0

  init(groupBytesMax: Int) { self.groupBytesMax = groupBytesMax }

  var isIdle: Bool { inFlight == 0 && waiting.isEmpty }

  mutating func add(_ commit: Commit) {
    precondition(!commit.frames.isEmpty, "a commit must have records")
    waiting.append(commit)
    bytes += commit.bytes
  }

  /// Returns the next step that can start. Call this until it returns nil after each `add` and `finish`.
  mutating func next() -> Step? {
    defer { checkInvariants() }
    guard let first = waiting.first else { return nil }
    if canGoDirectly(first) {
      directTarget = first.frames[0].target
      inFlight += 1
      waiting.removeFirst()
      return .direct(first)
    }
    guard inFlight == 0 else { return nil }
    var group: [Commit] = []
    var size = 0
    for commit in waiting.prefix(Self.groupCommitsMax) {
      guard group.isEmpty || size + commit.bytes <= groupBytesMax else { break }
      group.append(commit)
      size += commit.bytes
    }
    directTarget = nil
    inFlight = group.count
    waiting.removeFirst(group.count)
    return .group(group)
  }

  /// Records that `commits` are durable in their target shards.
  mutating func finish(_ commits: [Commit]) {
    inFlight -= commits.count
    precondition(inFlight >= 0, "more commits finished than were started")
    bytes -= commits.reduce(0) { $0 + $1.bytes }
  }

  private func canGoDirectly(_ commit: Commit) -> Bool {
    guard commit.frames.count == 1, !commit.needsJournal else { return false }
    let target = commit.frames[0].target
    if inFlight > 0 { return directTarget == target }
    // If the next commit has a different target, writing both as one group is faster.
    guard waiting.count > 1 else { return true }
    return waiting[1].frames.allSatisfy { $0.target == target }
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(inFlight >= 0 && bytes >= 0, "a count is negative")
    precondition(!isIdle || bytes == 0, "an idle queue holds \(bytes) bytes")
  }
}
