// The aggregates that SQLite lacks, and those that build JSON.
import CSQLite
import Glibc
import NIOCore
import Wire

enum AggregateFunctions {
  static let all = [
    SQLFunction("first", 1, finalize: { ChosenValue.finalize($0) }) {
      FunctionCall.run($0, $1, $2, ChosenValue.first)
    },
    SQLFunction("last", 1, finalize: { ChosenValue.finalize($0) }) {
      FunctionCall.run($0, $1, $2, ChosenValue.last)
    },
    SQLFunction("max_by", 2, finalize: { ChosenValue.finalize($0) }) {
      FunctionCall.run($0, $1, $2, ChosenValue.maxBy)
    },
    SQLFunction("min_by", 2, finalize: { ChosenValue.finalize($0) }) {
      FunctionCall.run($0, $1, $2, ChosenValue.minBy)
    },
    SQLFunction(RewriteFunctions.latest, 3, finalize: { ChosenValue.finalize($0) }) {
      FunctionCall.run($0, $1, $2, ChosenValue.latest)
    },
    SQLFunction(RewriteFunctions.single, 2, finalize: { ChosenValue.finalizeSingle($0) }) {
      FunctionCall.run($0, $1, $2, ChosenValue.single)
    },
    SQLFunction("median", 1, finalize: { FunctionCall.run($0, 0, nil, Percentile.finalize) }) {
      FunctionCall.run($0, $1, $2, Percentile.step)
    },
    SQLFunction("percentile", 2, finalize: { FunctionCall.run($0, 0, nil, Percentile.finalize) }) {
      FunctionCall.run($0, $1, $2, Percentile.step)
    },
    SQLFunction("percentile_at", 2, finalize: { FunctionCall.run($0, 0, nil, Percentile.finalize) })
    {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in try Percentile.add(call, whole: 1) }
    },
    SQLFunction("sorted_agg", -1, finalize: { FunctionCall.run($0, 0, nil, SortedList.finalize) }) {
      FunctionCall.run($0, $1, $2, SortedList.step)
    },
    SQLFunction("json_group_array", 1, finalize: { JSONGroup.finalize($0, empty: "[]") }) {
      FunctionCall.run($0, $1, $2, JSONGroup.step)
    },
    SQLFunction("json_group_object", 2, finalize: { JSONGroup.finalize($0, empty: "{}") }) {
      FunctionCall.run($0, $1, $2, JSONGroup.step)
    },
  ]
}

/// The state of the aggregates that pick one row's value.
private struct ChosenValue: BitwiseCopyable {
  private var value: OpaquePointer?
  private var rank: OpaquePointer?
  private var offset: Int64
  private var hasWarned: Bool

  static func first(_ call: FunctionCall) throws(SQLError) {
    guard let state = try call.state(Self.self), state.pointee.value == nil else { return }
    try last(call)
  }

  static func last(_ call: FunctionCall) throws(SQLError) {
    guard sqlite3_value_type(call.arguments[0]) != SQLITE_NULL,
      let state = try call.state(Self.self)
    else { return }
    try store(call.arguments[0], in: &state.pointee.value)
  }

  static func maxBy(_ call: FunctionCall) throws(SQLError) { try choose(call, highest: true) }
  static func minBy(_ call: FunctionCall) throws(SQLError) { try choose(call, highest: false) }

  /// `max_by` with an offset that decides between equal times. If that is equal too, the later row wins.
  static func latest(_ call: FunctionCall) throws(SQLError) {
    guard sqlite3_value_type(call.arguments[1]) != SQLITE_NULL,
      let state = try call.state(Self.self)
    else { return }
    let offset = sqlite3_value_int64(call.arguments[2])
    if let best = state.pointee.rank.map(SQLValue.init), !best.precedes(call[1]) {
      guard !call[1].precedes(best), offset >= state.pointee.offset else { return }
    }
    state.pointee.offset = offset
    try store(call.arguments[0], in: &state.pointee.value)
    try store(call.arguments[1], in: &state.pointee.rank)
  }

  /// Fails if the group has several values. The second argument is the probe that names them.
  static func single(_ call: FunctionCall) throws(SQLError) {
    guard let state = try call.state(Self.self), !state.pointee.hasWarned else { return }
    guard let first = state.pointee.value else {
      return try store(call.arguments[0], in: &state.pointee.value)
    }
    guard !SQLValue(first).equals(call[0]) else { return }
    state.pointee.hasWarned = true
    try call.connection.reject(
      "\(call.probe(1).label) is neither in GROUP BY nor inside an aggregate, and has several "
        + "values in one group. Add it to GROUP BY, or use last().")
  }

  static func finalizeSingle(_ context: OpaquePointer?) {
    finalize(context)
    sqlite3_result_int(context, 1)
  }

  static func finalize(_ context: OpaquePointer?) {
    FunctionCall.run(context) { call throws(SQLError) in
      guard let state = try call.state(Self.self)?.pointee else { return }
      if let value = state.value { call.finish(SQLValue(value)) }
      sqlite3_value_free(state.value)
      sqlite3_value_free(state.rank)
    }
  }

  private static func choose(_ call: FunctionCall, highest: Bool) throws(SQLError) {
    guard sqlite3_value_type(call.arguments[1]) != SQLITE_NULL,
      let state = try call.state(Self.self)
    else { return }
    if let best = state.pointee.rank.map(SQLValue.init) {
      if TimeOrder.isAmbiguous(call[1]) { call.warn(TimeOrder.ambiguousNote) }
      guard highest ? best.precedes(call[1]) : call[1].precedes(best) else { return }
    }
    try store(call.arguments[0], in: &state.pointee.value)
    try store(call.arguments[1], in: &state.pointee.rank)
  }

  private static func store(_ value: OpaquePointer?, in slot: inout OpaquePointer?) throws(SQLError)
  {
    sqlite3_value_free(slot)
    slot = sqlite3_value_dup(value)
    if slot == nil { throw .outOfMemory }
  }
}

/// An exact percentile, interpolated between the two nearest values.
private struct Percentile: BitwiseCopyable {
  private var numbers: HeapBytes
  private var fraction: Double

  static func step(_ call: FunctionCall) throws(SQLError) { try add(call, whole: 100) }

  /// - Parameter whole: The second argument that selects the highest value.
  static func add(_ call: FunctionCall, whole: Double) throws(SQLError) {
    guard let state = try call.state(Self.self) else { return }
    guard let part = call.count == 1 ? 50 : call[1].number, (0...whole).contains(part),
      state.pointee.numbers.count == 0 || part / whole == state.pointee.fraction
    else {
      throw SQLError(
        .failed,
        "The position of a percentile must be a constant from 0 to \(Int(whole)).")
    }
    if whole == 100, part > 0, part < 1, state.pointee.numbers.count == 0 {
      call.connection.notes.insert(
        "percentile() takes a percentage. For the median, pass 50, not 0.5.")
    }
    state.pointee.fraction = part / whole
    if case .null = call[0] { return }
    guard let number = call[0].number, number.isFinite else {
      throw SQLError(
        .failed,
        "\(call.count == 1 ? "median" : "percentile")() received a value that is not a number. "
          + "Use CAST(... AS REAL)."
      )
    }
    try state.pointee.numbers.append(element: number)
  }

  static func finalize(_ call: FunctionCall) throws(SQLError) {
    guard var state = try call.state(Self.self)?.pointee else { return }
    defer { state.numbers.free() }
    var numbers = state.numbers.elements(of: Double.self)
    guard !numbers.isEmpty else { return }
    numbers.sort()
    let position = state.fraction * Double(numbers.count - 1)
    let (low, high) = (numbers[Int(position)], numbers[Int(position.rounded(.up))])
    call.finish(.real(low + (high - low) * (position - position.rounded(.down))))
  }
}

/// The state is the JSON text so far, without its closing bracket.
private enum JSONGroup {
  static func step(_ call: FunctionCall) throws(SQLError) {
    guard let text = try call.state(HeapBytes.self) else { return }
    let isObject = call.count == 2
    let item = try call.build { buffer throws(SQLError) in
      buffer.writeASCII(text.pointee.count > 0 ? "," : isObject ? "{" : "[")
      if isObject { try JSONFunctions.writeName(0, of: call, into: &buffer) }
      try call.writeJSON(call.count - 1, into: &buffer)
    }
    try text.pointee.append(item)
  }

  static func finalize(_ context: OpaquePointer?, empty: StaticString) {
    FunctionCall.run(context) { call throws(SQLError) in
      let brackets = RawBytes(literal: empty)
      guard var text = try call.state(HeapBytes.self)?.pointee, text.count > 0 else {
        return call.finish(.json(brackets))
      }
      defer { text.free() }
      try text.append(element: brackets[1])
      try JSONFunctions.finish(call, built: text.bytes)
    }
  }
}
