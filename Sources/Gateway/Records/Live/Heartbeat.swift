// Sends the heartbeats of all live responses of one kind from a single coarse timer.
import GatewayCore

package final class Heartbeat {
  package private(set) var tick = 0
  private let silenceTicks: Int
  private let interval: Duration
  private let executor: any Executor
  private var isTicking = false

  init(after silence: Duration, on executor: any Executor) {
    interval = min(.seconds(1), silence / 4)
    silenceTicks = max(1, Int(silence / interval))
    self.executor = executor
  }

  /// Whether a reader that was last written to at `lastTick` needs a heartbeat.
  package func isDue(since lastTick: Int) -> Bool { tick - lastTick >= silenceTicks }

  /// Calls `ticked` on each tick until it returns false. Has no effect if the timer is already running.
  func run(_ ticked: @escaping () -> Bool) {
    guard !isTicking else { return }
    isTicking = true
    let next = Confined((heartbeat: self, ticked: ticked), to: executor)
    executor.schedule(after: interval) {
      let (heartbeat, ticked) = next.value
      heartbeat.isTicking = false
      heartbeat.tick += 1
      if ticked() { heartbeat.run(ticked) }
    }
  }
}

/// A response that stays open until the client disconnects or the server stops.
package protocol LiveReader: ResponseProducer, SlotListMember {
  var readers: LiveReaders<Self> { get }
  /// The heartbeat's tick at the last `send`.
  var lastWriteTick: Int { get set }
  /// Called on each tick. It must also call `pump`, because `onDrain` fires only after the transport has buffered
  /// output.
  func ticked()
  /// Ends the response because the server is stopping.
  func end()
}

extension LiveReader {
  package var settings: TailSettings { readers.settings }

  /// Writes `chunk`, which postpones the next heartbeat.
  package func send(_ chunk: BodyChunk) {
    lastWriteTick = readers.heartbeat.tick
    exchange.write(chunk)
  }

  /// Sends the first event of a server-sent event stream, whose data includes `source`.
  package func sendOpen(_ source: KeyValuePairs<String, String>) {
    let (heartbeat, retry) = (settings.heartbeatInterval, settings.reconnectDelay)
    send(
      BodyChunk {
        LiveEventEncoder.writeOpen(source, heartbeat: heartbeat, retry: retry, into: &$0)
      })
  }

  package func sendHeartbeatIfDue(_ format: LiveFormat = .events(EventFormat())) {
    guard !isSlow, readers.heartbeat.isDue(since: lastWriteTick) else { return }
    send(LiveEventEncoder.heartbeat(format))
  }
}

/// The readers of one kind on one event loop, and their heartbeat.
package class LiveReaders<Reader: LiveReader> {
  package let executor: any Executor
  package let metrics: LoopMetrics
  let settings: TailSettings
  package let heartbeat: Heartbeat
  private let kind: LiveReaderKind
  private var readers = SlotList<Reader>()
  package private(set) var isDraining = false

  package init(
    _ kind: LiveReaderKind, on executor: any Executor, metrics: LoopMetrics, settings: TailSettings
  ) {
    self.kind = kind
    self.executor = executor
    self.metrics = metrics
    self.settings = settings
    heartbeat = Heartbeat(after: settings.heartbeatInterval, on: executor)
  }

  package func add(_ reader: Reader) {
    readers.add(reader)
    metrics.countLive(kind, 1)
    heartbeat.run { [self] in ticked() }
  }

  package func remove(_ reader: Reader) {
    readers.remove(reader)
    metrics.countLive(kind, -1)
  }

  /// Returns whether another tick is needed.
  private func ticked() -> Bool {
    for slot in 0..<readers.end { readers[slot]?.ticked() }
    readers.compact()
    return !readers.isEmpty
  }

  /// Ends every reader at shutdown. Handlers check `isDraining` to reject new ones.
  package func drain() {
    isDraining = true
    for slot in 0..<readers.end { readers[slot]?.end() }
  }
}
