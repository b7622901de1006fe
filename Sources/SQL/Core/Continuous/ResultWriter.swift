// Runs a query's statement once, and turns its rows into output records.
import CSQLite
import NIOCore
import Wire

protocol SteppedStatement: AnyObject {
  var handle: OpaquePointer? { get }
  func step() throws(SQLError) -> Bool
  func reset()
}

extension CompiledStatement: SteppedStatement {}
extension DerivedStatement: SteppedStatement {}

/// Writes a statement's current row as a JSON object.
protocol ObjectEncoder: AnyObject {
  func writeObject(into buffer: inout ByteBuffer) throws(SQLError)
}

extension RowEncoder: ObjectEncoder {}

final class QueryOutputWriter {
  /// The limit on the output for one source record, which cannot be divided between steps.
  static let runBytesMax = 64 << 20
  /// The size of a part of a window's result. It is large, because the statement runs again for each part.
  static let partBytes = 32 << 20

  let statement: any SteppedStatement
  /// The statement's column that has the default key, if the caller cannot know that.
  var keyColumn: Int32?
  private let encoder: any ObjectEncoder
  /// The member of each row that gives its key.
  private let keyName: [UInt8]?
  private var row = ByteBuffer()
  private var key = ByteBuffer()

  /// - Parameters:
  ///   - run: Steps the statement, if the writer should not do so directly.
  ///   - derived: A statement with the same results, which runs instead.
  init(
    _ statement: ContinuousStatement, run: RecordRun? = nil,
    derived: (statement: DerivedStatement, encoder: any ObjectEncoder)? = nil
  ) throws(SQLError) {
    let encoder = RowEncoder(statement.compiled)
    self.statement = run ?? derived?.statement ?? statement.compiled
    self.encoder = derived?.encoder ?? encoder
    keyName = statement.definition.key.map { Array($0.utf8) }
    // The columns of `*` are known if a new statement's inputs have no others.
    let schema = statement.compiled.text.resultSchema.flatMap { try? JSONValue.parse($0) }
    let isClosed =
      statement.definition.knownTables.filter { table in
        statement.inputs.contains { $0.table == table.name } && table.isComplete
      }.count == statement.inputs.count
    guard let name = statement.definition.key,
      !encoder.columns.contains(where: {
        $0.isStar
          ? !isClosed || name.hasPrefix(DeclaredColumn.changeFieldPrefix)
            || schema.map { $0["properties"]?[name] != nil } != false
          : $0.name.utf8.elementsEqual(name.utf8)
      })
    else { return }
    throw SQLError(
      .invalid,
      "`key` names \(name), which is not a result column. The columns are "
        + "\(encoder.columns.map(\.name).joined(separator: ", ")).")
  }

  /// Appends all rows, or none if the statement fails.
  /// - Parameters:
  ///   - defaultKey: The key of the records, unless the definition has `key`.
  ///   - written: If set, appends one part of the result, which follows this many rows.
  /// - Returns: The number of rows up to the end of the part, or 0 if the result is complete.
  @discardableResult
  func writeRows(defaultKey: RawBytes?, after written: Int64? = nil, to output: StepOutput)
    throws(SQLError) -> Int64
  {
    var count: Int64 = 0
    let (mark, start) = (output.mark, output.byteCount)
    defer { statement.reset() }
    do throws(SQLError) {
      while try statement.step() {
        count += 1
        if let written {
          if count <= written { continue }
          if output.byteCount - start > Self.partBytes { return count - 1 }
        }
        var defaultKey = defaultKey
        if let keyColumn,
          case .text(let text) = SQLValue(sqlite3_column_value(statement.handle, keyColumn))
        {
          defaultKey = text
        }
        row.clear()
        try encoder.writeObject(into: &row)
        let key = keyName.map(key(named:)) ?? defaultKey
        try output.checkSize(key: key, value: row.rawBytes)
        output.append(key: key, value: row.rawBytes)
        guard output.byteCount - start <= Self.runBytesMax else {
          throw SQLError(
            .failed,
            "One run of the statement produced more than \(ByteCount.format(Self.runBytesMax)). "
              + "Select fewer rows or columns.")
        }
      }
      return 0
    } catch {
      output.rollBack(to: mark)
      throw error
    }
  }

  /// Returns the text of a string, the JSON of another value, or nil for NULL and the empty string.
  private func key(named name: [UInt8]) -> RawBytes? {
    guard let json = name.withUnsafeBytes({ JSONMembers.value(named: $0, in: row.rawBytes) })
    else { return nil }
    key.clear()
    SQLValue.decoding(json: json) { value in
      switch value {
      case .null: break
      case .text(let text): key.writeBytes(text)
      default: key.writeBytes(json)
      }
    }
    return key.readableBytes == 0 ? nil : key.rawBytes
  }
}
