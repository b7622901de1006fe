// Declares the settings of a cluster's pools, the NATS streams that small shards share.
import Engine

struct PoolSettings: Sendable, Equatable {
  enum Activation: String, Sendable, CaseIterable { case auto, manual }

  @Declared(
    .choice(
      "pools",
      """
      With auto, a new cluster stores small shards in shared NATS streams (pools). With manual, it \
      waits for `millrace cluster enable-pools`, as an upgraded cluster always does.
      """,
      \.pools.activation))
  var activation: Activation = .auto
  @Declared(.count("pools-max", "Maximum number of pools.", \.pools.poolsMax, in: 1...4096))
  var poolsMax: Int = PoolOptions().poolsMax
  @Declared(
    .count(
      "pool-shards", "Number of shards at which a pool counts as full.", \.pools.shardsPerPool,
      in: 1...10_000))
  var shardsPerPool: Int = PoolOptions().shardsPerPool
  @Declared(
    .bytes(
      "pool-move-bytes", "Size at which a pooled shard continues in a NATS stream of its own.",
      \.pools.moveBytes, in: 1 << 10...1 << 30))
  var moveBytes: Int = PoolOptions().moveBytes
  @Declared(
    .duration(
      "pool-idle-timeout", "How long an unused pooled shard stays open on its node.",
      \.pools.idleTimeout, in: .seconds(1) ... .seconds(86_400)))
  var idleTimeout: Duration = PoolOptions().idleAfter
  @Declared(
    .count(
      "dedicated-logs-max",
      "Number of shards with a NATS stream of their own at which shards stop leaving their pools.",
      \.pools.dedicatedLogsMax, in: 1...100_000))
  var dedicatedLogsMax: Int = PoolOptions().dedicatedLogsMax

  var options: PoolOptions {
    var options = PoolOptions()
    options.isEnabledInNewCluster = activation == .auto
    options.poolsMax = poolsMax
    options.shardsPerPool = shardsPerPool
    options.moveBytes = moveBytes
    options.idleAfter = idleTimeout
    options.surveyEvery = min(options.surveyEvery, idleTimeout)
    options.dedicatedLogsMax = dedicatedLogsMax
    return options
  }
}
