// The table-valued functions `json_each` and `json_tree`. Unlike SQLite's own, they keep nested values and big numbers
// as JSON, and `json_each` has no column `id` that would hide a field of that name.
import CSQLite
import NIOCore
import Wire

enum JSONEachTable {
  fileprivate enum Column: Int32 {
    case key, value, type, atom, fullkey, path, id, parent, document, root
  }

  static let columnNames = Set(words: "key value type atom fullkey path")

  static func register(on connection: SQLConnection) throws(SQLError) {
    for name in ["json_each", "json_tree"] {
      let status = sqlite3_create_module(
        connection.handle, name, module.pointer, connection.pointer)
      guard status == SQLITE_OK else { throw connection.takeError(status: status) }
    }
  }

  private static func definition(isTree: Bool) -> String {
    let hidden = String(SQLText.marker)
    let prefix = isTree ? "" : hidden
    // The arguments fill the hidden columns in order, so the unwanted columns stay visible under internal names.
    return """
      CREATE TABLE x(key, value, type, atom, fullkey, path, \(prefix)id, \(prefix)parent,
      \(hidden)document HIDDEN, \(hidden)root HIDDEN, PRIMARY KEY(\(prefix)id)) WITHOUT ROWID
      """
  }

  private static let module = VirtualTable.Module { module in
    module.xConnect = { _, owner, _, arguments, result, _ in
      let isTree = sqlite3_stricmp(arguments?[0], "json_tree") == 0
      let status = SQLConnection.from(owner).declareVirtualTable(
        JSONEachTable.definition(isTree: isTree))
      guard status == SQLITE_OK else { return status }
      result?.pointee = VirtualTable.allocate(owner: owner, variant: isTree ? 1 : 0)
      return SQLITE_OK
    }
    module.xBestIndex = { _, info in info.map(JSONEachTable.plan) ?? SQLITE_MISUSE }
    module.xOpen = { table, result in
      let cursor = JSONEachCursor(isTree: VirtualTable.variant(of: table) == 1)
      result?.pointee = VirtualTable.allocate(cursor: cursor)
      return SQLITE_OK
    }
    module.xClose = { cursor in
      JSONEachCursor.at(cursor).pointee.free()
      JSONEachCursor.at(cursor).deinitialize(count: 1).deallocate()
      return SQLITE_OK
    }
    module.xFilter = { cursor, _, _, count, arguments in
      let connection = SQLConnection.from(VirtualTable.owner(of: cursor?.pointee.pVtab))
      do throws(SQLError) {
        let arguments = UnsafeBufferPointer(start: arguments, count: Int(count))
        try JSONEachCursor.at(cursor).pointee.start(arguments)
        return SQLITE_OK
      } catch {
        return connection.fail(error)
      }
    }
    module.xNext = { cursor in
      JSONEachCursor.at(cursor).pointee.index += 1
      return SQLITE_OK
    }
    module.xEof = { JSONEachCursor.at($0).pointee.isAtEnd ? 1 : 0 }
    module.xColumn = { cursor, context, column in
      let connection = SQLConnection.from(VirtualTable.owner(of: cursor?.pointee.pVtab))
      do throws(SQLError) {
        try JSONEachCursor.at(cursor).pointee.setResult(
          of: context, column: Column(rawValue: column), on: connection)
        return SQLITE_OK
      } catch {
        return connection.fail(error)
      }
    }
  }

  private static func plan(_ info: UnsafeMutablePointer<sqlite3_index_info>) -> Int32 {
    for index in 0..<Int(info.pointee.nConstraint) {
      let constraint = info.pointee.aConstraint[index]
      guard constraint.iColumn >= Column.document.rawValue,
        Int32(constraint.op) == SQLITE_INDEX_CONSTRAINT_EQ
      else { continue }
      guard constraint.usable != 0 else { return SQLITE_CONSTRAINT }
      info.pointee.aConstraintUsage[index].argvIndex =
        constraint.iColumn - Column.document.rawValue + 1
      info.pointee.aConstraintUsage[index].omit = 1
    }
    // With more rows, SQLite would rather compare all records of two streams than look up one for each element.
    (info.pointee.estimatedRows, info.pointee.estimatedCost) = (1, 1)
    return SQLITE_OK
  }
}

private struct JSONEachCursor {
  private struct Node: BitwiseCopyable {
    var value: RawBytes
    /// The name in an object, still escaped.
    var rawName: RawBytes?
    /// The position in the parent.
    var position = 0
    /// The index of the containing node, or -1 for the root.
    var parent = -1
  }

  /// Must be first, because SQLite addresses the cursor through it.
  private var base = sqlite3_vtab_cursor()
  var index = 0
  private let isTree: Bool
  private var document = HeapBytes()
  /// The root and the nodes below it, in document order.
  private var storage = HeapBytes()
  private var rootPath = "$"

  init(isTree: Bool) { self.isTree = isTree }

  static func at(
    _ cursor: UnsafeMutablePointer<sqlite3_vtab_cursor>?
  ) -> UnsafeMutablePointer<JSONEachCursor> {
    UnsafeMutableRawPointer(cursor.unsafelyUnwrapped).assumingMemoryBound(to: JSONEachCursor.self)
  }

  private var nodes: UnsafeMutableBufferPointer<Node> { storage.elements(of: Node.self) }
  var isAtEnd: Bool { index >= nodes.count }

  mutating func free() {
    document.free()
    storage.free()
  }

  mutating func start(_ arguments: UnsafeBufferPointer<OpaquePointer?>) throws(SQLError) {
    document.removeAll()
    storage.removeAll()
    index = 0
    guard let argument = arguments.first else { return }
    try SQLValue(argument).withDocument { json throws(SQLError) in try document.append(json) }
    var root: RawBytes? = document.count == 0 ? nil : document.bytes
    if arguments.count > 1 {
      guard sqlite3_value_type(arguments[1]) != SQLITE_NULL else { return }
      let path = SQLValue.bytes(of: arguments[1])
      rootPath = path.string
      root = try JSONPath.locate(path, in: root)
    }
    guard let root else { return }
    try add(Node(value: root))
    // json_each shows the root only if it is a scalar.
    if !isTree, JSONMembers(root) != nil { index = 1 }
  }

  /// The depth of the recursion is bounded by `JSONScanner.depthMax` plus the nesting of the statement.
  private mutating func add(_ node: Node) throws(SQLError) {
    let parent = nodes.count
    try storage.append(element: node)
    guard isTree || parent == 0, var members = JSONMembers(node.value) else { return }
    var position = 0
    while let member = members.next() {
      let name = members.isObject ? member.rawName : nil
      try add(Node(value: member.value, rawName: name, position: position, parent: parent))
      position += 1
    }
  }

  func setResult(
    of context: OpaquePointer?, column: JSONEachTable.Column?, on connection: SQLConnection
  ) throws(SQLError) {
    guard !isAtEnd else { return }
    let node = nodes[index]
    switch column {
    case .key where node.parent >= 0:
      guard let name = node.rawName else {
        return sqlite3_result_int64(context, Int64(node.position))
      }
      JSONEscape.withUnescaped(name) { SQLValue.text($0).setResult(of: context) }
    case .value,
      .atom where JSONMembers(node.value) == nil:
      let name = column == .atom ? "atom" : "value"
      let isRead = SQLValue.decoding(json: node.value) { value in
        guard node.value.count > JSONNumber.shortBytesMax, connection.isExact else {
          value.setResult(of: context)
          return true
        }
        let choice = connection.checks.longNumbers[name] ?? .rejected
        return choice.read(value, from: node.value)?.setResult(of: context) != nil
      }
      guard !isRead else { return }
      throw SQLError(
        .failed,
        "An element has more digits than 64 bits hold. " + LongNumbers.advice(about: name))
    case .type: SQLValue.text(JSONFunctions.typeName(of: node.value)).setResult(of: context)
    case .fullkey, .path:
      var text = path(of: column == .path ? max(node.parent, 0) : index)
      text.withUTF8 { SQLValue.text(RawBytes($0)).setResult(of: context) }
    case .id: sqlite3_result_int64(context, Int64(index))
    case .parent where node.parent >= 0: sqlite3_result_int64(context, Int64(node.parent))
    default: break
    }
  }

  private func path(of index: Int) -> String {
    let node = nodes[index]
    guard node.parent >= 0 else { return rootPath }
    guard let name = node.rawName else { return path(of: node.parent) + "[\(node.position)]" }
    let isPlain = !name.isEmpty && name.allSatisfy(\.isSQLNameByte)
    return path(of: node.parent) + (isPlain ? ".\(name.string)" : ".\"\(name.string)\"")
  }
}
