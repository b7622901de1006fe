// Finds the offsets at which tables and views over one source all show the same commit.
import EngineCore
import Wire

/// Belongs to one view or statement, and is confined to its executor. It follows the source's marks in their order.
///
/// Invariant: a view reads up to a cut only after it has passed every mark that preceded the cut. It therefore never
/// skips a commit that another reader waits for.
final class CommitAligner {
  enum Outcome {
    /// The reader's own cut is right.
    case unmarked
    /// The offsets of the streams at a mark, by their incarnations.
    case marked([UInt64: [Offset]])
    /// The source is not at a commit, or cannot be reached.
    case noCommit
    /// A view has not reached the mark yet. The next call continues with the same mark.
    case waiting(isStopped: Bool)
  }

  private struct Attempt {
    var graph: CommitGraph
    var floor: [UInt64: [Offset]]
    var deadline: Duration
    var reply: (Outcome) -> Void
  }

  /// A view takes no other steps, such as those of an erasure, while it waits.
  private static let waitMax = Duration.seconds(2)

  private let queries: Queries
  private let view: UInt64?
  private let executor: any Executor
  private var passedMark: Int64 = 0

  /// - Parameter view: The reader's incarnation, or nil for a statement.
  init(_ queries: Queries, view: UInt64?, on executor: any Executor) {
    (self.queries, self.view, self.executor) = (queries, view, executor)
  }

  /// Call it after finding the reader's own cut.
  /// - Parameter floor: The offsets that the reader has already passed, by the incarnations of the streams.
  func align(
    _ graph: CommitGraph, notBefore floor: [UInt64: [Offset]], reply: @escaping (Outcome) -> Void
  ) {
    let deadline = queries.services.clock.monotonic + Self.waitMax
    findMark(Attempt(graph: graph, floor: floor, deadline: deadline, reply: reply))
  }

  private func findMark(_ attempt: Attempt) {
    let graph = attempt.graph
    let views = graph.views.map(\.view.incarnation) + (view.map { [$0] } ?? [])
    let request = MarkRequest(
      view: view, after: passedMark, views: graph.hasSeveralPaths ? Set(views) : [])
    queries.mark(
      of: graph.source, in: graph.hasSeveralPaths ? graph.tables : [], request, on: executor,
      reply: executor.confine { [self] (mark: CommitMark?) in
        guard let mark else { return attempt.reply(graph.hasSeveralPaths ? .noCommit : .unmarked) }
        // Another reader's mark lacks the views that only a replacement reads.
        let pending = graph.views.filter { mark.views.contains($0.view.incarnation) }
        resolve(pending[...], at: mark, attempt, delay: .microseconds(500))
      })
  }

  /// Adds the offsets of each view's changes to the mark's ends.
  private func resolve(
    _ views: ArraySlice<(stream: Stream, view: ContinuousQuery)>, at mark: CommitMark,
    _ attempt: Attempt, delay: Duration
  ) {
    guard let (stream, view) = views.first else {
      guard attempt.floor.allSatisfy({ zip(mark.ends[$0] ?? $1, $1).allSatisfy(>=) }) else {
        return skip(mark, attempt)
      }
      passedMark = mark.id
      return attempt.reply(.marked(mark.ends))
    }
    let wanted = view.currentInputs.map { mark.ends[$0.stream.incarnation] ?? [] }
    func compare(_ commit: PublishedCommit, by test: (Offset, Offset) -> Bool) -> Bool {
      zip(commit.inputs, wanted).allSatisfy { zip($0, $1).allSatisfy(test) }
    }
    queries.positions(
      of: view, on: executor,
      reply: executor.confine { [self] (summary: QuerySummary?) in
        let hasInputs = view.currentInputs.allSatisfy {
          queries.engine.stream(of: $0.stream) != nil
        }
        let commits = hasInputs ? summary?.commits ?? [] : []
        if let commit = commits.last(where: { compare($0, by: ==) }) {
          var mark = mark
          mark.ends[stream.incarnation] = [commit.changes]
          return resolve(views.dropFirst(), at: mark, attempt, delay: .microseconds(500))
        }
        // The view has restarted or was rebuilt since the mark was set.
        if let latest = commits.last, !compare(latest, by: <=) { return skip(mark, attempt) }
        let isStopped = summary?.state.isStale == true || !hasInputs
        guard !isStopped || self.view != nil else {
          return attempt.reply(.waiting(isStopped: true))
        }
        retry(attempt, after: delay) { [self] in
          resolve(views, at: mark, attempt, delay: min(delay * 1.5, .milliseconds(100)))
        }
      })
  }

  private func skip(_ mark: CommitMark, _ attempt: Attempt) {
    passedMark = mark.id
    retry(attempt, after: .milliseconds(1)) { [self] in findMark(attempt) }
  }

  private func retry(_ attempt: Attempt, after delay: Duration, _ body: @escaping () -> Void) {
    guard queries.services.clock.monotonic < attempt.deadline else {
      return attempt.reply(.waiting(isStopped: false))
    }
    let run = executor.confine { (_: Void) in body() }
    executor.schedule(after: delay) { run(()) }
  }
}

extension Queries {
  /// Replies on `executor` with offsets at or after `pinned` at which the tables and views of each source show one
  /// commit. They are `pinned` if there are none, as during a snapshot, and nil if a view is too slow.
  package func findCommit(
    of streams: [Stream], from pinned: [[Offset]], on executor: any Executor,
    reply: @escaping ([[Offset]]?) -> Void
  ) {
    let deadline = services.clock.monotonic + services.tuning.readWaitMax
    let aligner = CommitAligner(self, view: nil, on: executor)
    let floor = Dictionary(zip(streams.map(\.incarnation), pinned)) { $1 }
    func align(_ graph: CommitGraph, _ cut: CommitCut) {
      aligner.align(graph, notBefore: floor) { [self] outcome in
        switch outcome {
        case .marked(let ends): reply(zip(streams, cut.offsets).map { ends[$0.incarnation] ?? $1 })
        case .unmarked, .noCommit, .waiting(isStopped: true): reply(pinned)
        case .waiting: services.clock.monotonic < deadline ? align(graph, cut) : reply(nil)
        }
      }
    }
    findCut(
      in: streams, from: pinned, on: executor,
      reply: executor.confine { [self] (cut: CommitCut) in
        guard let graph = CommitGraph(of: streams, engine), graph.hasSeveralPaths else {
          return reply(cut.offsets)
        }
        align(graph, cut)
      })
  }

  /// Whether a statement over these tables and views could see a part of a commit.
  package func needsCommit(of streams: [Stream]) -> Bool {
    streams.contains { !engine.sources(of: $0).isEmpty }
      || streams.count > 1 && CommitGraph(of: streams, engine)?.hasSeveralPaths == true
  }
}
