// Declares the limits of SQL statements, filters, continuous queries and views.
import SQL

struct SQLSettings: Sendable, Equatable {
  @Declared(
    .duration(
      "sql-timeout",
      "Maximum run time of an SQL statement, excluding time spent waiting for the client.",
      \.sql.timeout, in: .milliseconds(100) ... .seconds(86_400)))
  var timeout: Duration = WorkerLimits().statementTimeout
  @Declared(
    .duration(
      "sql-output-timeout",
      "Maximum total time that an SQL statement waits for the client to read its rows.",
      \.sql.outputTimeout, in: .milliseconds(100) ... .seconds(86_400)))
  var outputTimeout: Duration = WorkerLimits().outputTimeout
  @Declared(
    .bytes(
      "sql-memory-bytes-max", "Maximum memory of an SQL statement.", \.sql.memoryBytesMax,
      in: 8 << 20...64 << 30))
  var memoryBytesMax: Int = WorkerLimits().statementMemoryBytesMax
  @Declared(
    .bytes(
      "sql-temp-bytes-max", "Maximum total size of the temporary files of an SQL statement.",
      \.sql.temporaryBytesMax, in: 0...1 << 40))
  var temporaryBytesMax: Int = WorkerLimits().temporaryBytesMax
  @Declared(
    .count(
      "sql-statements-max",
      "Maximum number of concurrent SQL statements. Additional ones wait for up to 3 seconds.",
      \.sql.statementsMax, in: 1...256))
  var statementsMax: Int = WorkerLimits().statementsMax
  @Declared(
    .count(
      "sql-paused-statements-max",
      "Maximum number of additional SQL statements that wait for a slow or rate-limited client.",
      \.sql.pausedStatementsMax, in: 1...1024))
  var pausedStatementsMax: Int = WorkerLimits().pausedStatementsMax
  @Declared(
    .duration(
      "sql-idle-timeout", "Stop an SQL worker that has been idle for this long.",
      \.sql.idleTimeout, in: .milliseconds(100) ... .seconds(86_400)))
  var idleTimeout: Duration = WorkerLimits().idleTimeout
  @Declared(
    .duration(
      "filter-timeout", "Maximum CPU time of a filter (where and select) per MiB of records.",
      \.sql.filterTimeout, in: .milliseconds(10) ... .seconds(60)))
  var filterTimeout: Duration = WorkerLimits().filterTimeout
  @Declared(
    .bytes(
      "filter-memory-bytes-max", "Maximum memory of a filter.", \.sql.filterMemoryBytesMax,
      in: 1 << 20...1 << 30))
  var filterMemoryBytesMax: Int = WorkerLimits().filterMemoryBytesMax
  @Declared(
    .count(
      "filter-workers-max", "Maximum number of processes that evaluate filters.",
      \.sql.filterWorkersMax, in: 1...256))
  var filterWorkersMax: Int = WorkerLimits().filterWorkersMax
  @Declared(
    .duration(
      "query-timeout", "Maximum CPU time of one step of a continuous query or view.",
      \.sql.queryTimeout, in: .milliseconds(100) ... .seconds(86_400)))
  var queryTimeout: Duration = WorkerLimits().queryTimeout
  @Declared(
    .bytes(
      "query-memory-bytes-max", "Maximum memory of one step of a continuous query or view.",
      \.sql.queryMemoryBytesMax, in: 8 << 20...64 << 30))
  var queryMemoryBytesMax: Int = WorkerLimits().queryMemoryBytesMax
  @Declared(
    .bytes(
      "query-state-bytes-max", "Maximum size of the state of a continuous query or view.",
      \.sql.queryStateBytesMax, in: 1 << 20...1 << 40))
  var queryStateBytesMax: Int = WorkerLimits().queryStateBytesMax
  @Declared(
    .count(
      "queries-max", "Maximum number of continuous queries and views that run on this node.",
      \.sql.queriesMax, in: 1...4096))
  var queriesMax: Int = WorkerLimits().queriesMax
  @Declared(
    .count(
      "tables-max", "Maximum number of streams that are declared as tables.", \.sql.tablesMax,
      in: 0...4096))
  var tablesMax: Int = WorkerLimits().tablesMax
  @Declared(
    .count(
      "query-workers-max", "Maximum number of processes that run continuous queries and views.",
      \.sql.queryWorkersMax, in: 4...256))
  var queryWorkersMax: Int = WorkerLimits().queryWorkersMax

  var workerLimits: WorkerLimits {
    var limits = WorkerLimits()
    limits.statementTimeout = timeout
    limits.outputTimeout = outputTimeout
    limits.statementMemoryBytesMax = memoryBytesMax
    limits.temporaryBytesMax = temporaryBytesMax
    limits.statementsMax = statementsMax
    limits.pausedStatementsMax = pausedStatementsMax
    limits.idleTimeout = idleTimeout
    limits.filterTimeout = filterTimeout
    limits.filterMemoryBytesMax = filterMemoryBytesMax
    limits.filterWorkersMax = filterWorkersMax
    limits.queryTimeout = queryTimeout
    limits.queryMemoryBytesMax = queryMemoryBytesMax
    limits.queryStateBytesMax = queryStateBytesMax
    limits.queriesMax = queriesMax
    limits.tablesMax = tablesMax
    limits.queryWorkersMax = queryWorkersMax
    return limits
  }
}
