// Aggregates the rows of `GROUP BY` in a hash table, so that SQLite sorts only one row for each group.
import CSQLite
import Glibc
import Wire

/// A group is either in the table with all of its rows, or, once the table is full, left to SQLite entirely. Rows are
/// therefore added in the same order either way, and the results are the same.
final class GroupTable {
  enum Function: String {
    case count, sum, total, avg, min, max
    case decimalSum = "decimal_sum"

    /// The state is a count, a sum, or a value of SQLite. Each starts as zero bytes.
    fileprivate var stateWords: Int {
      switch self {
      case .count, .min, .max: 1
      case .sum, .total, .avg: MemoryLayout<Sum>.stride / 8
      case .decimalSum: MemoryLayout<DecimalSum>.stride / 8
      }
    }
  }

  private struct Bucket: BitwiseCopyable {
    var hash: UInt32 = 0
    /// The position in `entries` at which the group's key starts, or zero if the bucket is empty.
    var keyStart: UInt32 { position & ~Self.exactFlag }
    /// Whether the hash identifies the key, which is then not stored.
    var isExact: Bool { position & Self.exactFlag != 0 }
    var position: UInt32 = 0

    static var exactFlag: UInt32 { 1 << 31 }
  }

  private let termCount: Int
  /// Each function, and the distance in words from its state to the key.
  private let slots: UnsafeMutableBufferPointer<(function: Function, distance: Int)>
  private let bytesMax: Int
  /// The states and then the key of each group, in words. They are adjacent because cache misses limit the speed.
  private var entries = HeapBytes()
  private var buckets = UnsafeMutableBufferPointer<Bucket>.allocate(capacity: 1024)
  private var groupCount = 0
  private var extremeBytes = 0
  /// The key of the current row. No key is the start of another one.
  private var key = HeapBytes()

  /// - Parameter functions: Not empty.
  init(termCount: Int, functions: [Function]) {
    self.termCount = termCount
    slots = .allocate(capacity: functions.count)
    for index in functions.indices {
      slots[index] = (functions[index], functions[index...].reduce(0) { $0 + $1.stateWords })
    }
    let limit = Int(sqlite3_hard_heap_limit64(-1))
    bytesMax = limit > 0 ? min(limit / 8, 1 << 30) : 32 << 20
    buckets.initialize(repeating: Bucket())
  }

  deinit {
    for slot in slots where slot.function == .min || slot.function == .max {
      for bucket in buckets where bucket.keyStart != 0 {
        sqlite3_value_free(state(OpaquePointer?.self, of: bucket, slot.distance).pointee)
      }
    }
    entries.free()
    key.free()
    buckets.deallocate()
    slots.deallocate()
  }

  /// Takes the terms and then one argument for each function. The result is false if SQLite does not need the row.
  func add(_ call: FunctionCall) throws(SQLError) {
    let (index, hash) = try find(termsOf: call, from: 0)
    let isNew = buckets[index].keyStart == 0
    call.finish(.integer(isNew ? 1 : 0))
    if isNew {
      // The size never decreases, so a group that is left out stays out.
      guard entries.count + extremeBytes + 32 * groupCount <= bytesMax else { return }
      for _ in 0..<slots[0].distance { try entries.append(element: UInt64(0)) }
      let keyStart = entries.count / 8
      try entries.append(key.bytes)
      while entries.count % 8 != 0 { try entries.append(element: UInt8(0)) }
      buckets[index] = Bucket(
        hash: hash, position: UInt32(keyStart) | (key.count == 0 ? Bucket.exactFlag : 0))
      groupCount += 1
    }
    let bucket = buckets[index]
    for position in slots.indices {
      let (function, distance) = slots[position]
      let argument = call.arguments[termCount + position]
      guard sqlite3_value_type(argument) != SQLITE_NULL else { continue }
      switch function {
      case .count: state(Int64.self, of: bucket, distance).pointee += 1
      case .sum, .total, .avg:
        try state(Sum.self, of: bucket, distance).pointee.add(argument, call)
      case .decimalSum:
        try DecimalSum.add(argument, to: state(UInt64.self, of: bucket, distance), call)
      case .min, .max:
        let best = state(OpaquePointer?.self, of: bucket, distance)
        try choose(argument, highest: function == .max, over: &best.pointee, call)
      }
    }
    if 2 * groupCount > buckets.count { grow() }
  }

  /// Takes the result of SQLite's own aggregate, the index of a function, and the terms.
  func finish(_ call: FunctionCall) throws(SQLError) {
    let bucket = buckets[try find(termsOf: call, from: 2).index]
    guard bucket.keyStart != 0 else { return sqlite3_result_value(call.context, call.arguments[0]) }
    let (function, distance) = slots[Int(sqlite3_value_int64(call.arguments[1]))]
    switch function {
    case .count: call.finish(.integer(state(Int64.self, of: bucket, distance).pointee))
    case .sum: call.finish(try state(Sum.self, of: bucket, distance).pointee.sum)
    case .decimalSum: DecimalSum.finish(call, with: state(UInt64.self, of: bucket, distance))
    case .total: call.finish(state(Sum.self, of: bucket, distance).pointee.total)
    case .avg: call.finish(state(Sum.self, of: bucket, distance).pointee.mean)
    case .min, .max:
      call.finish(
        state(OpaquePointer?.self, of: bucket, distance).pointee.map(SQLValue.init) ?? .null)
    }
  }

  @inline(always)
  private func state<State>(_ type: State.Type, of bucket: Bucket, _ distance: Int)
    -> UnsafeMutablePointer<State>
  {
    let words = entries.elements(of: UInt64.self).baseAddress.unsafelyUnwrapped
    return UnsafeMutableRawPointer(words + (Int(bucket.keyStart) - distance)).assumingMemoryBound(
      to: type)
  }

  private func choose(
    _ argument: OpaquePointer?, highest: Bool, over extreme: inout OpaquePointer?,
    _ call: FunctionCall
  ) throws(SQLError) {
    let candidate = SQLValue(argument)
    if let best = extreme.map(SQLValue.init) {
      if TimeOrder.isAmbiguous(candidate) { call.warn(TimeOrder.ambiguousNote) }
      guard highest ? best.precedes(candidate) : candidate.precedes(best) else { return }
      sqlite3_value_free(extreme)
    } else {
      extremeBytes += 100 + (candidate.number == nil ? Int(sqlite3_value_bytes(argument)) : 0)
    }
    extreme = sqlite3_value_dup(argument)
    if extreme == nil { throw .outOfMemory }
  }

  /// Sets `key`, and returns the bucket that has it or would get it. The key is empty if the hash identifies it.
  private func find(termsOf call: FunctionCall, from first: Int) throws(SQLError) -> (
    index: Int, hash: UInt32
  ) {
    key.removeAll()
    // A small integer has a hash of its own, which saves the cache miss of comparing keys.
    if termCount == 1, let integer = call[first].exactInteger.flatMap(Int32.init(exactly:)) {
      let product = UInt32(bitPattern: integer) &* 0x9e37_79b1
      let hash = ((product ^ product >> 16) &* 0x85eb_ca6b).byteSwapped
      var index = Int(hash) & (buckets.count - 1)
      while buckets[index].position != 0, buckets[index].hash != hash || !buckets[index].isExact {
        index = (index + 1) & (buckets.count - 1)
      }
      return (index, hash)
    }
    for index in first..<(first + termCount) { try append(call[index]) }
    let (wanted, stored, buckets) = (key.bytes, entries.bytes, buckets)
    let hash = UInt32(truncatingIfNeeded: KeyHash.xxh64(wanted))
    var index = Int(hash) & (buckets.count - 1)
    while case let start = 8 * Int(buckets[index].keyStart), start != 0 {
      if buckets[index].hash == hash, !buckets[index].isExact, start + wanted.count <= stored.count,
        memcmp(
          stored.baseAddress.unsafelyUnwrapped + start, wanted.baseAddress.unsafelyUnwrapped,
          wanted.count) == 0
      {
        break
      }
      index = (index + 1) & (buckets.count - 1)
    }
    return (index, hash)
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
    for bucket in old where bucket.keyStart != 0 {
      var slot = Int(bucket.hash) & (buckets.count - 1)
      while buckets[slot].keyStart != 0 { slot = (slot + 1) & (buckets.count - 1) }
      buckets[slot] = bucket
    }
  }
}
