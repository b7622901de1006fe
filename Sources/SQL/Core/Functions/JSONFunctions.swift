// Replacements for SQLite's JSON functions, which take and return JSON as blobs and keep numbers exact.
import CSQLite
import NIOCore
import Wire

enum JSONFunctions {
  static let all = [
    SQLFunction("->", 2) { FunctionCall.run($0, $1, $2, JSONFunctions.arrow) },
    SQLFunction("->>", 2) { FunctionCall.run($0, $1, $2, JSONFunctions.doubleArrow) },
    // Converts the result of `->` to that of PostgreSQL's `->>`.
    SQLFunction("json_text", 1) {
      FunctionCall.run($0, $1, $2) { call in
        guard let json = call.text(0), json.first != UInt8(ascii: "n") else { return }
        guard json.first == UInt8(ascii: "\"") else { return call.finish(.text(json)) }
        SQLValue.decoding(json: json, call.finish)
      }
    },
    SQLFunction("json_extract", -1) { FunctionCall.run($0, $1, $2, JSONFunctions.extract) },
    SQLFunction("json_type", 1, 2) { FunctionCall.run($0, $1, $2, JSONFunctions.type) },
    SQLFunction("json_array_length", 1, 2) { FunctionCall.run($0, $1, $2, JSONFunctions.length) },
    SQLFunction("array_contains", 2, 3) {
      FunctionCall.run($0, $1, $2, JSONFunctions.arrayContains)
    },
    SQLFunction("json_valid", 1) { FunctionCall.run($0, $1, $2, JSONFunctions.isValid) },
    SQLFunction("json", 1) { FunctionCall.run($0, $1, $2, JSONFunctions.parse) },
    SQLFunction("json_quote", 1) { FunctionCall.run($0, $1, $2, JSONFunctions.quote) },
    SQLFunction("json_array", -1) { FunctionCall.run($0, $1, $2, JSONFunctions.array) },
    SQLFunction("json_object", -1) { FunctionCall.run($0, $1, $2, JSONFunctions.object) },
    SQLFunction("json_set", -1) { JSONFunctions.edit("json_set", $0, $1, $2) },
    SQLFunction("json_insert", -1) { JSONFunctions.edit("json_insert", $0, $1, $2) },
    SQLFunction("json_replace", -1) { JSONFunctions.edit("json_replace", $0, $1, $2) },
    SQLFunction("json_remove", -1) { JSONFunctions.edit("json_remove", $0, $1, $2) },
    SQLFunction("json_patch", 2) { JSONFunctions.edit("json_patch", $0, $1, $2) },
  ]

  static func typeName(of json: RawBytes) -> RawBytes {
    switch Unicode.Scalar(json[0]) {
    case "{": RawBytes(literal: "object")
    case "[": RawBytes(literal: "array")
    case "\"": RawBytes(literal: "text")
    case "t": RawBytes(literal: "true")
    case "f": RawBytes(literal: "false")
    case "n": RawBytes(literal: "null")
    default: RawBytes(literal: JSONNumber.isInteger(json) ? "integer" : "real")
    }
  }

  /// Appends an argument as the name of a member, with its colon.
  static func writeName(
    _ index: Int, of call: FunctionCall, into buffer: inout ByteBuffer
  ) throws(SQLError) {
    guard let name = call.text(index) else {
      throw SQLError(.failed, "The name of a JSON member cannot be NULL. Use coalesce().")
    }
    _ = SQLValue.text(name).writeJSON(into: &buffer)
    buffer.writeASCII(":")
  }

  // MARK: Reading

  private static func arrow(_ call: FunctionCall) throws(SQLError) {
    try withOperand(call) { call.finish(.json($0)) }
  }

  private static func doubleArrow(_ call: FunctionCall) throws(SQLError) {
    try withOperand(call) { SQLValue.decoding(json: $0, call.finish) }
  }

  /// Returns the value at the path in an argument.
  /// - Parameter isAbbreviated: Whether the path can also be a name or an index, as for the arrows.
  @inline(always)
  static func value(at index: Int, in json: RawBytes, _ call: FunctionCall, isAbbreviated: Bool)
    throws(SQLError) -> RawBytes?
  {
    if isAbbreviated, case .integer(let position) = call[index] {
      return JSONPath.element(Int(position), of: json)
    }
    guard let path = call.text(index) else { return nil }
    return isAbbreviated
      ? try JSONPath.locate(abbreviated: path, in: json) : try JSONPath.locate(path, in: json)
  }

  private static func withOperand(_ call: FunctionCall, _ body: (RawBytes) -> Void) throws(SQLError)
  {
    try call[0].withDocument { json throws(SQLError) in
      try value(at: 1, in: json, call, isAbbreviated: true).map(body)
    }
  }

  /// Whether an element of the array, or its value at the path in the third argument, equals the second argument.
  private static func arrayContains(_ call: FunctionCall) throws(SQLError) {
    try search(call, hasPath: call.count == 3, probe: nil)
  }

  /// - Parameter probe: Learns the types of the values that are compared.
  static func search(_ call: FunctionCall, hasPath: Bool, probe: ValueProbe?) throws(SQLError) {
    if case .null = call[1] { return }
    try call[0].withDocument { json throws(SQLError) in
      guard var elements = JSONMembers(json), !elements.isObject else {
        call.warn("array_contains() returned false for a value that is not an array.")
        return call.finish(.integer(0))
      }
      let wanted = call[1]
      while let element = elements.next() {
        let part =
          hasPath ? try value(at: 2, in: element.value, call, isAbbreviated: true) : element.value
        if hasPath { probe?.lookups += 1 }
        if let first = part?.first {
          probe?.types.formUnion(FieldScanner.type(startingWith: first))
        }
        let isEqual = SQLValue.decoding(json: part ?? .empty) { value in
          let choice: LongNumbers = call.connection.isExact ? .approximate : .rounded
          return choice.read(value, from: part ?? .empty).map(wanted.equals) == true
        }
        if isEqual { return call.finish(.integer(1)) }
      }
      call.finish(.integer(0))
    }
  }

  /// Calls `body` with the first argument, or with its part at the path in the second.
  private static func withPart(_ call: FunctionCall, _ body: (RawBytes) -> Void) throws(SQLError) {
    try call[0].withDocument { json throws(SQLError) in
      guard call.count > 1 else { return body(json) }
      if let path = call.text(1) { try JSONPath.locate(path, in: json).map(body) }
    }
  }

  private static func extract(_ call: FunctionCall) throws(SQLError) {
    guard call.count >= 2 else {
      throw SQLError(.failed, "json_extract() requires JSON and a path.")
    }
    if call.count == 2 { return try withPart(call) { SQLValue.decoding(json: $0, call.finish) } }
    try call[0].withDocument { json throws(SQLError) in
      var array = HeapBytes()
      defer { array.free() }
      for index in 1..<call.count {
        try array.append(RawBytes(literal: index == 1 ? "[" : ","))
        try array.append(
          JSONPath.locate(call.text(index) ?? .empty, in: json) ?? RawBytes(literal: "null"))
      }
      try array.append(RawBytes(literal: "]"))
      call.finish(.json(array.bytes))
    }
  }

  private static func type(_ call: FunctionCall) throws(SQLError) {
    try withPart(call) { call.finish(.text(typeName(of: $0))) }
  }

  private static func length(_ call: FunctionCall) throws(SQLError) {
    try withPart(call) { json in
      let elements = JSONMembers(json)
      call.finish(.integer(Int64(elements?.isObject == false ? elements?.count ?? 0 : 0)))
    }
  }

  private static func isValid(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(0) else { return }
    call.finish(.integer((try? JSONScanner.recordExtent(text)) == nil ? 0 : 1))
  }

  // MARK: Building

  private static func parse(_ call: FunctionCall) throws(SQLError) {
    switch call[0] {
    case .null: return
    case .text(let text), .blob(let text), .json(let text):
      do {
        _ = try JSONScanner.recordExtent(text)
      } catch {
        throw SQLError(.failed, "json() received invalid JSON: \(error).")
      }
      call.finish(.json(try call.build { $0.writeCompact(json: text) }))
    default: try quote(call)
    }
  }

  private static func quote(_ call: FunctionCall) throws(SQLError) {
    let json = try call.build { buffer throws(SQLError) in try call.writeJSON(0, into: &buffer) }
    call.finish(.json(json))
  }

  private static func array(_ call: FunctionCall) throws(SQLError) {
    let json = try call.build { buffer throws(SQLError) in
      buffer.writeASCII("[")
      for index in 0..<call.count {
        if index > 0 { buffer.writeASCII(",") }
        try call.writeJSON(index, into: &buffer)
      }
      buffer.writeASCII("]")
    }
    try finish(call, built: json)
  }

  private static func object(_ call: FunctionCall) throws(SQLError) {
    guard call.count % 2 == 0 else {
      throw SQLError(.failed, "json_object() requires pairs of a name and a value.")
    }
    let json = try call.build { buffer throws(SQLError) in
      buffer.writeASCII("{")
      for index in stride(from: 0, to: call.count, by: 2) {
        if index > 0 { buffer.writeASCII(",") }
        try writeName(index, of: call, into: &buffer)
        try call.writeJSON(index + 1, into: &buffer)
      }
      buffer.writeASCII("}")
    }
    try finish(call, built: json)
  }

  /// Sets a result that nests other values, after checking that it is no deeper than a record may be.
  static func finish(_ call: FunctionCall, built json: RawBytes) throws(SQLError) {
    guard json.count <= 2 * JSONScanner.depthMax || (try? JSONScanner.recordExtent(json)) != nil
    else {
      throw SQLError(
        .failed, "A JSON value is nested more than \(JSONScanner.depthMax) levels deep.")
    }
    call.finish(.json(json))
  }

  /// Calls SQLite's own function of this name on the helper connection, with the JSON arguments as text.
  private static func edit(
    _ name: String, _ context: OpaquePointer?, _ count: Int32,
    _ arguments: UnsafeMutablePointer<OpaquePointer?>?
  ) {
    FunctionCall.run(context, count, arguments) { call throws(SQLError) in
      guard call.count > 0, call.text(0) != nil else { return }
      func isValue(_ index: Int) -> Bool { index > 0 && index % 2 == 0 && name != "json_remove" }
      let database = try call.connection.helperDatabase()
      let places = (0..<call.count).map { isValue($0) ? "json(?)" : "?" }
      let statement = try database.statement("SELECT \(name)(\(places.joined(separator: ",")))")
      defer {
        sqlite3_reset(statement)
        sqlite3_clear_bindings(statement)
      }
      for index in 0..<call.count {
        func bind(_ text: RawBytes) throws(SQLError) {
          try database.check(SQLValue.text(text).bind(to: statement, at: index + 1))
        }
        if isValue(index) {
          try bind(
            call.build { buffer throws(SQLError) in try call.writeJSON(index, into: &buffer) })
        } else if index == 0 || name == "json_patch" {
          // SQLite compares names as they are spelled, and edits the first of repeated ones.
          try call[index].withDocument { json throws(SQLError) in
            try bind(call.build { $0.writeWithPlainNames(json: json) })
          }
        } else if let path = call.text(index) {
          try bind(path)
        }
      }
      guard try database.step(statement),
        case .text(let json) = SQLValue(sqlite3_column_value(statement, 0))
      else { return }
      try finish(call, built: json)
    }
  }
}

extension SQLValue {
  /// Calls `body` with the value as valid JSON, unless it is NULL or binary. Text that is not JSON counts as a JSON
  /// string, so that a path into it finds nothing instead of failing the statement.
  @inline(always)
  func withDocument(_ body: (RawBytes) throws(SQLError) -> Void) throws(SQLError) {
    switch self {
    case .null: return
    case .json(let json): return try body(json)
    case .text(let bytes), .blob(let bytes):
      if let range = try? JSONScanner.recordExtent(bytes).range {
        return try body(RawBytes(rebasing: bytes[range]))
      }
      if case .blob = self { return }
    default: break
    }
    var buffer = ByteBuffer()
    _ = writeJSON(into: &buffer)
    try buffer.withUnsafeReadableBytes(body)
  }
}
