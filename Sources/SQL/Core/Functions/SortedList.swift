// The aggregate behind `string_agg` and `array_agg`, which can sort its input.
import CSQLite
import Wire

/// `sorted_agg(value, separator, flags, key...)` joins text, or builds a JSON array if the separator is NULL.
///
/// The first flag is `u` for `DISTINCT`. Each key has a further one: `a` or `d` for its direction, in uppercase if
/// NULL comes first.
struct SortedList: BitwiseCopyable {
  private static let firstKey = 3

  /// Copies of all arguments of each row.
  private var values: HeapBytes
  private var width: Int

  static func step(_ call: FunctionCall) throws(SQLError) {
    guard call.count >= firstKey, call.text(2)?.count == call.count - firstKey + 1 else {
      throw SQLError(.failed, "Use string_agg() or array_agg() instead of sorted_agg().")
    }
    guard let state = try call.state(Self.self) else { return }
    if case .null = call[0], call.text(1) != nil { return }
    state.pointee.width = call.count
    for argument in call.arguments {
      // The slot comes first, so that the finalizer frees every copy.
      try state.pointee.values.append(element: OpaquePointer?.none)
      let slots = state.pointee.values.elements(of: OpaquePointer?.self)
      slots[slots.count - 1] = sqlite3_value_dup(argument)
      if slots[slots.count - 1] == nil { throw .outOfMemory }
    }
  }

  static func finalize(_ call: FunctionCall) throws(SQLError) {
    guard var state = try call.state(Self.self)?.pointee else { return }
    let (values, width) = (state.values.elements(of: OpaquePointer?.self), state.width)
    var result = HeapBytes()
    defer {
      for value in values { sqlite3_value_free(value) }
      state.values.free()
      result.free()
    }
    guard width > 0, !values.isEmpty, values.count % width == 0, values[values.count - 1] != nil
    else { return }
    let flags = Array(SQLValue.bytes(of: values[2]))
    let isText = sqlite3_value_type(values[1]) != SQLITE_NULL
    let rows = Array(stride(from: 0, to: values.count, by: width)).ordered { left, right in
      for key in firstKey..<width {
        let (one, other) = (SQLValue(values[left + key]), SQLValue(values[right + key]))
        if let order = precedes(one, other, flag: flags[key - firstKey + 1]) { return order }
      }
      return left < right
    }
    for (position, row) in rows.enumerated() {
      let value = SQLValue(values[row])
      if flags[0] == UInt8(ascii: "u"), position > 0,
        value.equals(SQLValue(values[rows[position - 1]]))
      {
        continue
      }
      if isText {
        if position > 0 { try result.append(SQLValue.bytes(of: values[row + 1])) }
        try result.append(SQLValue.bytes(of: values[row]))
      } else {
        try result.append(element: UInt8(ascii: position == 0 ? "[" : ","))
        try result.append(call.build { _ = value.writeJSON(into: &$0) })
      }
    }
    guard !isText else { return call.finish(.text(result.bytes)) }
    try result.append(element: UInt8(ascii: "]"))
    try JSONFunctions.finish(call, built: result.bytes)
  }

  /// Returns nil if the values are equal.
  private static func precedes(_ left: SQLValue, _ right: SQLValue, flag: UInt8) -> Bool? {
    let hasNullsFirst = flag & 0x20 == 0
    switch (left, right) {
    case (.null, .null): return nil
    case (.null, _): return hasNullsFirst
    case (_, .null): return !hasNullsFirst
    default:
      let isAscending = flag | 0x20 == UInt8(ascii: "a")
      return left.precedes(right) ? isAscending : right.precedes(left) ? !isAscending : nil
    }
  }
}
