// Holds a query's watermark back until the queries that write its inputs have no earlier results to add.
import EngineCore
import Wire

/// When a window is due, the gate waits until the upstream queries have processed their present input, and then until
/// this query has read the results. Pausing, slowing or merging upstream therefore makes no record late.
/// For a view with `keep`, the watermark is the wall-clock time up to which groups may expire.
///
/// Confined to one executor.
final class WatermarkGate {
  private enum Phase {
    case idle
    case waiting
    /// The watermark becomes safe once the query has read up to `tails`.
    case reading(watermark: Int64, tails: [[Offset]])
  }

  private static let checkInterval = Duration.milliseconds(200)

  /// Called when a wait has ended.
  var changed: () -> Void = {}
  private let streams: [Stream?]
  private let definition: ContinuousDefinition
  private let services: QueryServices
  private let executor: any Executor
  private var phase = Phase.idle
  private var safe = Int64.min
  private var nextCheck = Duration.zero

  /// - Parameter streams: The stream of each input that drives the watermark.
  init(
    _ streams: [Stream?], _ definition: ContinuousDefinition, services: QueryServices,
    on executor: any Executor
  ) {
    (self.streams, self.definition, self.services, self.executor) = (
      streams, definition, services, executor
    )
  }

  private var isForKeep: Bool { definition.time == nil }
  var isWaiting: Bool { if case .waiting = phase { true } else { false } }

  /// Returns the highest watermark for the next step, and starts a wait if that keeps a window from closing.
  func limit(for planner: StepPlanner, _ tails: [[Offset]], now: StepPlanner.Now) -> Int64 {
    let (pipeline, uses) = (Pipeline(engine: services.engine), streams.map { $0?.use })
    let upstream = pipeline.upstream(of: uses)
    let wanted =
      isForKeep ? now.wall.milliseconds : planner.unlimitedWatermark(tails, now: now) ?? .min
    guard !upstream.isEmpty, wanted < .max else { return .max }
    if case .reading(let watermark, let tails) = phase, planner.position.lag(behind: tails) == 0 {
      (safe, phase) = (max(safe, min(watermark, wanted)), .idle)
    }
    let time = if case .all(let text) = definition.time { text } else { "_time" }
    let isOrdered =
      !isForKeep && uses.compactMap { $0 }.allSatisfy { pipeline.keepsOrder(upTo: $0, of: time) }
    let limit = max(safe, isOrdered ? planner.watermarkOfRecords : .min)
    if case .idle = phase, let due = planner.nextClose ?? planner.firstExpiry, limit < due,
      due <= wanted
    {
      phase = .waiting
      let check = executor.confine { [weak self] (_: Void) in self?.check(wanted, upstream) }
      executor.schedule(after: max(.zero, nextCheck - now.monotonic)) { check(()) }
    }
    return limit
  }

  private func check(_ watermark: Int64, _ upstream: [ContinuousQuery]) {
    guard let queries = services.owner.queries else { return }
    nextCheck = services.clock.monotonic + Self.checkInterval
    UpstreamWait(for: upstream, queries, on: executor) { [weak self] in
      self != nil
    } reply: { [weak self] outcome in
      guard let self else { return }
      guard !outcome.hasBacklog else { return enter(.idle) }
      let limit = UpstreamPosition.limit(
        watermark, of: definition, behind: isForKeep ? [] : outcome.summaries.compactMap(\.position)
      )
      let shards = streams.map { $0?.shards ?? [] }
      services.engine.refresh(
        shards.flatMap { $0 }, on: executor,
        then: executor.confine { [weak self] error in
          self?.enter(
            error == nil
              ? .reading(watermark: limit, tails: shards.map { $0.map(\.tail) })
              : .idle)
        })
    }.start()
  }

  private func enter(_ next: Phase) {
    phase = next
    changed()
  }
}
