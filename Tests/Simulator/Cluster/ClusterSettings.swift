// The configuration of a simulated cluster, drawn from the seed. Sizes are tiny, and timeouts are 1/50 of the real
// ones.
import Engine
import Wire

struct ClusterSettings {
  var nodes: Int
  /// The number of event loops per node that own shards.
  var lanes: Int
  var store: JetStreamOptions
  var engine: EngineSettings
  /// How long a node waits for a shard to have an owner.
  var maxWait = Duration.milliseconds(300)
  var ownerTerm = Duration.milliseconds(12)
  var balancing = BalancingSettings()
  /// How long a client waits for a response.
  var clientTimeout = Duration.milliseconds(700)
  var streams: Int
  var shardsMax: Int
  var appenders: Int
  var followers: Int
  var subscriptions: Int
  var consumers: Int
  /// The upper bound of a client's usual delay between actions.
  var pauseMax: Duration
  var recordBytes: Int
  /// The maximum time between two injected faults, or nil for a run without faults.
  var faultInterval: Duration?
  var hasQueries = false
  var isTiered = false
  var bug: ClusterBug?

  static func draw(_ random: inout Random) -> ClusterSettings {
    var store = JetStreamOptions()
    store.frameBytesMax = 4096
    store.messageBytes = 300 << random.below(4)
    store.stateEveryBytes = 1000 << random.below(5)
    store.stateAfterTrimBytes = 500 << random.below(4)
    store.recentBytesMax = 600 << random.below(5)
    store.historyBytesMax = 900 << random.below(4)
    store.fetchBytes = 400 << random.below(5)
    store.lostAfter = .milliseconds(400)
    store.lookEvery = .milliseconds(40)
    var engine = EngineSettings()
    engine.subscriptions.restMin = .milliseconds(1 << random.below(4))
    engine.subscriptions.restMax = .milliseconds(40)
    engine.subscriptions.snapshotAfterBytes = 100 << random.below(5)
    engine.subscriptions.windowMax = [8, 100, 1_000_000][random.below(3)]
    // About half of the seeds open their shards before the keys are loaded.
    if engine.subscriptions.snapshotAfterBytes < 800 { engine.inlineKeysMax = 0 }
    engine.subscriptions.idleMax = .milliseconds(20 << random.below(6))
    engine.subscriptions.followingIdleMax = .milliseconds(4 << random.below(6))
    var balancing = BalancingSettings()
    balancing.maxWait = .milliseconds(50 << random.below(5))
    balancing.interval = .milliseconds(20)
    balancing.floor = 0
    return ClusterSettings(
      nodes: [3, 3, 3, 2, 5][random.below(5)], lanes: 1 + random.below(2), store: store,
      engine: engine, balancing: balancing, streams: 1 + random.below(2),
      shardsMax: 1 + random.below(3),
      appenders: 3 + random.below(3), followers: 1 + random.below(3),
      subscriptions: random.below(3), consumers: 1 + random.below(3),
      pauseMax: .milliseconds(2 << random.below(5)), recordBytes: 16 << random.below(4),
      faultInterval: random.oneIn(8) ? nil : .milliseconds(20 << random.below(4)))
  }

  /// Uses a generator of its own, so that the other settings of a seed do not depend on pools.
  mutating func drawPools(seed: UInt64) {
    var random = Random(seed: seed ^ 0x706f_6f6c)
    // A `ClusterBug` is planted in dedicated logs, or in a wrapper that hides the pools from the Engine.
    store.pools.isEnabledInNewCluster = bug == nil && !random.oneIn(5)
    store.pools.shardsPerPool = 2 << random.below(3)
    store.pools.moveBytes = 2000 << random.below(7)
    store.pools.idleAfter = .milliseconds(40 << random.below(4))
    store.pools.surveyEvery = .milliseconds(200)
    store.pools.orphanAfter = .milliseconds(200)
  }

  /// Draws the value sizes of one batch, in bytes.
  func drawSizes(_ random: inout Random) -> [Int] {
    (0...random.below(4)).map { _ in
      RecordContent.bytesMin + random.below(random.oneIn(20) ? 500 : 2 * recordBytes)
    }
  }
}
