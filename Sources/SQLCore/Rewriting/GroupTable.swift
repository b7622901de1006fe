// Aggregates the rows of `GROUP BY` in a hash table, so that SQLite sorts only one row for each group.
import CSQLite
import Wire

/// A group is either in the table with all of its rows, or, once the table is full, left to SQLite entirely. Rows are
/// therefore added in the same order either way, and the results are the same.
final class GroupTable {
  enum Function: String {
    case count, sum, total, avg, min, max
  }

  private struct State: BitwiseCopyable {
    var sum = Sum()
    /// The minimum or maximum.
    var extreme: OpaquePointer?
  }

  private struct Bucket: BitwiseCopyable {
    var hash: UInt32 = 0
    /// The group's index plus one, or zero if the bucket is empty.
    var group: UInt32 = 0
  }

  private let termCount: Int
  private let functions: [Function]
  private let bytesMax: Int
  /// The keys of all groups, and the position after each.
  private var keys = HeapBytes()
  private var keyEnds = HeapBytes()
  private var states = HeapBytes()
  private var buckets = UnsafeMutableBufferPointer<Bucket>.allocate(capacity: 1024)
  private var groupCount = 0
  private var isFull = false
  private var extremeBytes = 0
  private var key = HeapBytes()

  init(termCount: Int, functions: [Function]) {
    self.termCount = termCount
    self.functions = functions
    let limit = Int(sqlite3_hard_heap_limit64(-1))
    bytesMax = limit > 0 ? limit / 8 : 32 << 20
    buckets.initialize(repeating: Bucket())
  }

  deinit {
    for state in states.elements(of: State.self) { sqlite3_value_free(state.extreme) }
    keys.free()
    keyEnds.free()
    states.free()
    key.free()
    buckets.deallocate()
  }

  /// Takes the terms and then one argument for each function. The result is false if SQLite does not need the row.
  func add(_ call: FunctionCall) throws(SQLError) {
    let (slot, hash) = try find(termsOf: call, from: 0)
    let isNew = buckets[slot].group == 0
    call.finish(.integer(isNew ? 1 : 0))
    if isNew {
      isFull = isFull || keys.count + states.count + extremeBytes + 32 * groupCount > bytesMax
      if isFull { return }
      try keys.append(key.bytes)
      try keyEnds.append(element: keys.count)
      for _ in functions { try states.append(element: State()) }
      groupCount += 1
      buckets[slot] = Bucket(hash: hash, group: UInt32(groupCount))
    }
    let first = (Int(buckets[slot].group) - 1) * functions.count
    let all = states.elements(of: State.self)
    for (index, function) in functions.enumerated() {
      let argument = call.arguments[termCount + index]
      switch function {
      case .count:
        if sqlite3_value_type(argument) != SQLITE_NULL { all[first + index].sum.count += 1 }
      case .sum, .total, .avg: all[first + index].sum.add(argument)
      case .min, .max:
        try choose(argument, highest: function == .max, in: &all[first + index], call)
      }
    }
    if 2 * groupCount > buckets.count { grow() }
  }

  /// Takes the result of SQLite's own aggregate, the index of a function, and the terms.
  func finish(_ call: FunctionCall) throws(SQLError) {
    let group = Int(buckets[try find(termsOf: call, from: 2).slot].group) - 1
    guard group >= 0 else { return sqlite3_result_value(call.context, call.arguments[0]) }
    let index = Int(sqlite3_value_int64(call.arguments[1]))
    let state = states.elements(of: State.self)[group * functions.count + index]
    switch functions[index] {
    case .count: call.finish(.integer(state.sum.count))
    case .sum: call.finish(try state.sum.sum)
    case .total: call.finish(state.sum.total)
    case .avg: call.finish(state.sum.mean)
    case .min, .max: call.finish(state.extreme.map(SQLValue.init) ?? .null)
    }
  }

  private func choose(
    _ argument: OpaquePointer?, highest: Bool, in state: inout State, _ call: FunctionCall
  ) throws(SQLError) {
    let candidate = SQLValue(argument)
    if case .null = candidate { return }
    if let best = state.extreme.map(SQLValue.init) {
      if case .text(let text) = candidate, TimeText.resemblesTime(text), TimeText(text) == nil {
        call.warn(TimeOrder.ambiguousNote)
      }
      guard highest ? best.precedes(candidate) : candidate.precedes(best) else { return }
      sqlite3_value_free(state.extreme)
    } else {
      extremeBytes += 100 + (candidate.number == nil ? Int(sqlite3_value_bytes(argument)) : 0)
    }
    state.extreme = sqlite3_value_dup(argument)
    if state.extreme == nil { throw .outOfMemory }
  }

  /// Sets `key`, and returns the bucket that has it or would get it.
  private func find(termsOf call: FunctionCall, from first: Int) throws(SQLError) -> (
    slot: Int, hash: UInt32
  ) {
    key.removeAll()
    for index in first..<(first + termCount) { try append(call[index]) }
    let hash = UInt32(truncatingIfNeeded: KeyHash.xxh64(key.bytes))
    let ends = keyEnds.elements(of: Int.self)
    var slot = Int(hash) & (buckets.count - 1)
    while case let group = Int(buckets[slot].group) - 1, group >= 0 {
      if buckets[slot].hash == hash,
        keys.bytes.part(from: group == 0 ? 0 : ends[group - 1], to: ends[group]).hasSameBytes(
          as: key.bytes)
      {
        break
      }
      slot = (slot + 1) & (buckets.count - 1)
    }
    return (slot, hash)
  }

  /// Two values have the same bytes exactly if SQLite groups them together.
  @inline(always)
  private func append(_ value: SQLValue) throws(SQLError) {
    switch value {
    case .null: try key.append(element: UInt32(0))
    case .text(let bytes):
      try key.append(element: UInt32(bytes.count) << 2 | 1)
      try key.append(bytes)
    case .json(let bytes), .blob(let bytes):
      try key.append(element: UInt32(bytes.count) << 2 | 2)
      try key.append(bytes)
    case .integer, .real, .boolean:
      let integer = value.exactInteger
      try key.append(element: UInt32(integer == nil ? 3 : 7))
      try key.append(element: integer ?? Int64(bitPattern: value.number?.bitPattern ?? 0))
    }
  }

  private func grow() {
    let old = buckets
    defer { old.deallocate() }
    buckets = .allocate(capacity: 2 * old.count)
    buckets.initialize(repeating: Bucket())
    for bucket in old where bucket.group != 0 {
      var slot = Int(bucket.hash) & (buckets.count - 1)
      while buckets[slot].group != 0 { slot = (slot + 1) & (buckets.count - 1) }
      buckets[slot] = bucket
    }
  }
}
