// Runs a query's statement once, and turns its rows into output records.
import NIOCore
import Wire

final class QueryOutputWriter {
  /// The limit on the output of one run, which cannot be divided between steps.
  static let runBytesMax = 64 << 20

  private let statement: CompiledStatement
  private let encoder: RowEncoder
  /// The member of each row that gives its key.
  private let keyName: [UInt8]?
  private var row = ByteBuffer()
  private var key = ByteBuffer()

  init(_ statement: ContinuousStatement) throws(SQLError) {
    self.statement = statement.compiled
    encoder = RowEncoder(statement.compiled)
    keyName = statement.definition.key.map { Array($0.utf8) }
    guard let name = statement.definition.key,
      !encoder.columns.contains(where: { $0.isStar || $0.name.utf8.elementsEqual(name.utf8) })
    else { return }
    throw SQLError(
      .invalid,
      "`key` names \(name), which is not a result column. The columns are "
        + "\(encoder.columns.map(\.name).joined(separator: ", ")).")
  }

  /// Appends all rows, or none if the statement fails.
  /// - Parameter defaultKey: The key of the records, unless the definition has `key`.
  func writeRows(defaultKey: RawBytes?, to output: StepOutput) throws(SQLError) {
    let (mark, start) = (output.mark, output.byteCount)
    defer { statement.reset() }
    do throws(SQLError) {
      while try statement.step() {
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
