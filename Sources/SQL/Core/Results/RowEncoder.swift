// Encodes the current row of a statement as a JSON array or object.
import CSQLite
import NIOCore
import Wire

final class RowEncoder {
  /// One item of the user's result list.
  struct Column {
    /// Unique among the columns other than `*`.
    var name: String
    /// Whether the item is `*`, which stands for the members of a record.
    var isStar: Bool
    /// The position in SQLite's result.
    fileprivate var index: Int32
    /// The field that the column shows unchanged, if any.
    fileprivate var field: Int?
    /// The quoted name and the colon.
    fileprivate(set) var label: [UInt8] = []
  }

  let columns: [Column]
  private let statement: CompiledStatement
  private let handle: OpaquePointer?
  /// A projection fails for an infinite number, because a subscription cannot show a warning. Its named columns replace
  /// the members of `*` that have the same name.
  private let isProjection: Bool
  /// In a compound statement, a column may show a field in some rows and a computed number in others.
  private let isCompound: Bool
  private let hasSeveralStars: Bool
  /// The names that the columns other than `*` have in an object.
  private let fixedNames: [[UInt8]]
  /// Set if the objects have fixed names.
  private lazy var objectWriter =
    columns.isEmpty || columns.contains(where: \.isStar) ? nil : ObjectWriter(columns)
  private var scratch = ByteBuffer()
  /// Whether a 0 or 1 from a field with booleans was written as a number.
  private var wroteNumberForBoolean = false

  /// Bounds the buffer for one row, which escapes can make six times as large as its values.
  private static let rowBytesMax = 256 << 20

  convenience init(projection statement: CompiledStatement) {
    self.init(statement, isProjection: true)
  }

  /// - Parameter derived: The statement whose rows are encoded, if it is not `statement` itself.
  init(_ statement: CompiledStatement, isProjection: Bool = false, derived: DerivedStatement? = nil)
  {
    handle = derived?.handle ?? statement.handle
    var columns = Self.columns(
      of: derived?.resultColumns ?? statement.resultColumns, from: isProjection ? 1 : 0)
    var taken = UniqueNames()
    var fixedNames: [[UInt8]] = []
    for index in columns.indices where !columns[index].isStar {
      let name = taken.claim(Array(columns[index].name.utf8))
      var label = ByteBuffer()
      name.withUnsafeBytes { JSONText.writeEscapedString($0, into: &label) }
      columns[index].label = Array(label.readableBytesView) + ":".utf8
      columns[index].name = String(decoding: name, as: UTF8.self)
      fixedNames.append(name)
    }
    self.columns = columns
    self.fixedNames = fixedNames
    self.statement = statement
    self.isProjection = isProjection
    isCompound = statement.text.tokens.contains { $0.syntax == "union" }
    hasSeveralStars = columns.count(where: \.isStar) > 1
  }

  /// Writes an array with one element for each column. The element for `*` is an object, or null if a join found no
  /// record.
  func writeArray(into buffer: inout ByteBuffer) throws(SQLError) {
    let start = buffer.writerIndex
    for index in columns.indices {
      buffer.writeASCII(index == 0 ? "[" : ",")
      try writeValue(of: index, into: &buffer, rowStart: start)
    }
    buffer.writeASCII("]")
  }

  /// Writes an object. A repeated name gets a suffix such as `:1`, so that no value is lost.
  func writeObject(into buffer: inout ByteBuffer) throws(SQLError) {
    let start = buffer.writerIndex
    if let objectWriter {
      for index in columns.indices {
        let value = try value(of: index, after: buffer.writerIndex - start)
        guard let loss = objectWriter.write(value, column: index, into: &buffer) else { continue }
        try report(loss, in: columns[index].name)
      }
      return objectWriter.finish(into: &buffer)
    }
    if columns.count == 1, columns[0].isStar {
      return try writeValue(of: 0, into: &buffer, rowStart: start)
    }
    buffer.writeASCII("{")
    var taken = UniqueNames()
    for index in columns.indices {
      guard columns[index].isStar else {
        if buffer.writerIndex > start + 1 { buffer.writeASCII(",") }
        buffer.writeBytes(columns[index].label)
        try writeValue(of: index, into: &buffer, rowStart: start)
        continue
      }
      scratch.clear()
      try writeValue(of: index, into: &scratch, rowStart: start - buffer.writerIndex)
      scratch.withUnsafeReadableBytes {
        writeMembers(of: $0, into: &buffer, rowStart: start, taken: &taken)
      }
    }
    buffer.writeASCII("}")
  }

  /// Adds warnings about the booleans that may have been written as numbers.
  func noteBooleans() {
    for column in columns {
      guard let field = column.field, case let types = statement.types(ofField: field),
        types.contains(.boolean), types.contains(.number) || (isCompound && wroteNumberForBoolean)
      else { continue }
      statement.connection.notes.insert(
        "The column \(column.name) can hold both booleans and numbers, so sorting or grouping "
          + "turns true and false into 1 and 0.")
    }
  }

  /// - Parameter rowBytes: The size of the row so far.
  @inline(always)
  private func value(of index: Int, after rowBytes: Int) throws(SQLError) -> SQLValue {
    var value = SQLValue(sqlite3_column_value(handle, columns[index].index))
    switch value {
    case .boolean(let flag) where columns[index].field == nil:
      // The subtype survives only some expressions and plans, so computed columns are always numbers.
      value = .integer(flag ? 1 : 0)
    case .integer(let number) where number >> 1 == 0:
      guard let field = columns[index].field, case let types = statement.types(ofField: field),
        types.contains(.boolean)
      else { break }
      if types.contains(.number) || isCompound {
        wroteNumberForBoolean = true
      } else {
        value = .boolean(number == 1)
      }
    case .text(let bytes), .json(let bytes), .blob(let bytes):
      guard rowBytes + bytes.count <= Self.rowBytesMax else {
        throw SQLError(.limitExceeded, "A row exceeds the size limit of 256MiB.")
      }
    default: break
    }
    return value
  }

  private func writeValue(of index: Int, into buffer: inout ByteBuffer, rowStart: Int)
    throws(SQLError)
  {
    let value = try value(of: index, after: buffer.writerIndex - rowStart)
    let isWrapped = columns[index].isStar && !Self.isObjectOrNull(value)
    if isWrapped { buffer.writeStaticString("{\"_value\":") }
    let loss = value.writeJSON(into: &buffer)
    if isWrapped { buffer.writeASCII("}") }
    if let loss { try report(loss, in: isWrapped ? "_value" : columns[index].name) }
  }

  private func report(_ loss: JSONLoss, in column: String) throws(SQLError) {
    let subject = "The column \(column)"
    if isProjection, loss == .infinity {
      throw SQLError(.failed, "\(subject) is infinite, which JSON cannot express.")
    }
    statement.connection.notes.insert(loss.note(about: subject))
  }

  private func writeMembers(
    of object: RawBytes, into buffer: inout ByteBuffer, rowStart: Int, taken: inout UniqueNames
  ) {
    guard var members = JSONMembers(object: object) else { return }
    while let member = members.next() {
      member.withName { name in
        let isFixed = fixedNames.contains { $0.withUnsafeBytes(name.hasSameBytes) }
        if isFixed, isProjection { return }
        if buffer.writerIndex > rowStart + 1 { buffer.writeASCII(",") }
        if isFixed || hasSeveralStars {
          if taken.isEmpty { taken = UniqueNames(taken: fixedNames) }
          taken.claim(Array(name)).withUnsafeBytes {
            JSONText.writeEscapedString($0, into: &buffer)
          }
        } else {
          JSONText.writeEscapedString(name, into: &buffer)
        }
        buffer.writeASCII(":")
        buffer.writeBytes(member.value)
      }
    }
  }

  private static func isObjectOrNull(_ value: SQLValue) -> Bool {
    switch value {
    case .null: true
    case .json(let bytes): JSONMembers(object: bytes) != nil
    case .blob(let bytes):
      JSONMembers(object: bytes) != nil && (try? JSONScanner.recordExtent(bytes)) != nil
    default: false
    }
  }

  private static func columns(of results: [ResultColumn], from first: Int32) -> [Column] {
    var columns: [Column] = []
    var isInStar = false
    for index in first..<Int32(results.count) {
      let name = results[Int(index)].internalName
      if name.removing(prefix: TableColumns.starName) != nil {
        isInStar = true
        columns.append(Column(name: "*", isStar: true, index: index))
      } else if name.removing(prefix: TableColumns.starEndName) != nil {
        isInStar = false
      } else if !isInStar, name.unicodeScalars.first != SQLText.marker {
        columns.append(
          Column(
            name: SQLText.restoringNames(in: name), isStar: false, index: index,
            field: results[Int(index)].field))
      }
    }
    return columns
  }
}
