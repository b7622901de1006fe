// The settings of the worker pools, and what the pools need from the server.

/// docs/configuration.md describes these limits.
package struct WorkerLimits: Sendable {
  package var statementTimeout = Duration.seconds(30)
  /// The total time that a statement may wait for its client to read rows.
  package var outputTimeout = Duration.seconds(300)
  package var statementMemoryBytesMax = 256 << 20
  package var temporaryBytesMax = 1 << 30
  /// The free disk space below which the server rejects appends. Temporary files stay well above it.
  package var reservedDiskBytes = 0
  package var statementsMax = 4
  /// The additional statements that may wait for their clients or their rate limits.
  package var pausedStatementsMax = 32
  /// The CPU time for a batch of up to 1 MiB. A larger batch gets proportionally more.
  package var filterTimeout = Duration.milliseconds(100)
  package var filterMemoryBytesMax = 16 << 20
  package var filterWorkersMax = 4
  /// The CPU time for one step of a continuous query or view.
  package var queryTimeout = Duration.seconds(60)
  package var queryMemoryBytesMax = 256 << 20
  package var queryStateBytesMax = 4 << 30
  /// The server's limit on the size of a record, which applies to the output of queries and views.
  package var recordBytesMax = 1 << 20
  package var queriesMax = 256
  /// Tables have sessions too, in addition to those of queries and views.
  package var tablesMax = 2000
  package var queryWorkersMax = 16
  package var idleTimeout = Duration.seconds(60)

  package init() {}
}

package struct WorkerHost: Sendable {
  /// Runs a job on another thread or after the current call, so that a rejection is never a reply within its call.
  let later: @Sendable (@escaping @Sendable () -> Void) -> Void
  /// Runs a job after a delay.
  let after: @Sendable (Duration, @escaping @Sendable () -> Void) -> Void
  /// Logs a warning, which never contains SQL text or records.
  let warn: @Sendable (String) -> Void
  /// Watches the workers of all pools.
  let memoryGuard = MemoryGuard()

  package init(
    later: @escaping @Sendable (@escaping @Sendable () -> Void) -> Void,
    after: @escaping @Sendable (Duration, @escaping @Sendable () -> Void) -> Void,
    warn: @escaping @Sendable (String) -> Void
  ) {
    self.later = later
    self.after = after
    self.warn = warn
  }
}
