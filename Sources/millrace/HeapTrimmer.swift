// Returns the memory of deleted streams to the system.
import Engine
import NIOPosix

/// malloc keeps the free pages in the middle of its heaps. Releasing them locks each heap for some milliseconds, so it
/// happens only after the number of streams has halved, and not while streams come and go at a steady rate.
struct HeapTrimmer: Sendable {
  private static let interval = Duration.seconds(3)
  private static let deletedStreamsMin = 1000
  /// Checkpoints and statistics keep a deleted stream for a while, so trimming is repeated for three minutes.
  private static let repetitions = 60

  private weak let engine: Engine?
  private var peakStreams = 0
  private var trimsLeft = 0
  /// The number of streams at which the freed memory is needed again.
  private var busyStreams = 0

  init(_ engine: Engine) { self.engine = engine }

  func start() {
    guard let engine, !engine.hasStopped else { return }
    let lane = engine.lanes[0]
    lane.execute {
      lane.schedule(after: Self.interval) {
        var next = self
        next.tick()
        next.start()
      }
    }
  }

  private mutating func tick() {
    guard let engine else { return }
    let streams = engine.catalog.streams.count
    peakStreams = max(peakStreams, streams)
    if peakStreams - streams >= max(streams, Self.deletedStreamsMin) {
      (peakStreams, trimsLeft) = (streams, Self.repetitions)
      busyStreams = streams + Self.deletedStreamsMin
    }
    if streams > busyStreams { trimsLeft = 0 }
    guard trimsLeft > 0 else { return }
    trimsLeft -= 1
    NIOThreadPool.singleton.submit { _ in ProcessMemory.trimHeaps() }
    for lane in engine.lanes { lane.execute { ProcessMemory.trimEndOfOwnHeap() } }
  }
}
