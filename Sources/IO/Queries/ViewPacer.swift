// Spaces out the small steps of a view that shares its stream with many others, while no client is watching it.
import EngineCore
import Wire

/// A step has a fixed cost, so a steady flow of appends to a hundred views would otherwise occupy a whole core. With
/// pauses, the unwatched views of one stream take about a hundred small steps per second together.
///
/// Confined to the journal's executor.
final class ViewPacer {
  private static let viewsMin = 10
  private static let pausePerView = Duration.milliseconds(10)
  private static let pauseMax = Duration.seconds(1)
  /// The fixed cost does not matter for a step of this size.
  private static let recordsMax = 2000
  /// How long a read counts as watching, and how long the number of views is cached.
  private static let memory = Duration.seconds(5)

  /// Called when a pause ends.
  var resumed: () -> Void = {}
  private let view: ContinuousQuery
  private let services: QueryServices
  private var timer: ScheduledJob?
  private var watchedUntil = Duration.zero
  private var siblings = (count: 0, validUntil: Duration.zero)

  init(_ view: ContinuousQuery, _ services: QueryServices) {
    (self.view, self.services) = (view, services)
  }

  var isPausing: Bool { timer != nil }

  /// Starts a pause after a step that left no work undone, if the view qualifies.
  func stepped(records: Int) {
    let (engine, now, executor) = (services.engine, services.clock.monotonic, view.journal.executor)
    guard view.kind == .view, (1..<Self.recordsMax).contains(records), now >= watchedUntil else {
      return
    }
    if now >= siblings.validUntil {
      let count = engine.stream(of: view.spec.inputs[0].stream).map(engine.queries(using:))?.count
      siblings = (count ?? 0, now + Self.memory)
    }
    guard siblings.count >= Self.viewsMin, let changes = engine.output(of: view)?.shards[0],
      engine.home(of: changes) == .here
    else { return }
    let end = executor.confine { [weak self] (isWatched: Bool) in
      if isWatched { self?.noteRead() } else { self?.endPause() }
    }
    timer = executor.schedule(after: min(Self.pausePerView * siblings.count, Self.pauseMax)) {
      end(false)
    }
    changes.executor.execute { if changes.local.value.owner?.hasFollowers == true { end(true) } }
  }

  func noteRead() {
    watchedUntil = services.clock.monotonic + Self.memory
    endPause()
  }

  private func endPause() {
    guard let timer = timer.take() else { return }
    timer.cancel()
    resumed()
  }
}
