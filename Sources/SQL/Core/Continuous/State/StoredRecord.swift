// Encodes a record as a value of the state file, with only the parts that a statement can read.
import CSQLite
import Glibc
import NIOCore
import Wire

struct StateRecord {
  /// Whether the statement names `_headers`.
  let keepsHeaders: Bool
  /// The members that are kept, or nil if the whole value is.
  private let fields: [[UInt8]]?

  /// The choice depends only on the text, and not on SQLite's plans, so that it is the same after an upgrade.
  init(for statement: CompiledStatement) {
    let text = statement.text
    keepsHeaders = text.tokens.contains { $0.isName && $0.text == "_headers" }
    let isWhole =
      statement.tree.selects.contains { $0.hasStar && !$0.isExistenceTest }
      || text.tokens.contains { $0.isName && $0.text == "_value" }
    let names = statement.columns.fields.map(\.name) + statement.columns.hiddenNames
    fields = isWhole ? nil : names.map { Array($0.utf8) }
  }

  /// - Parameter sourceKey: The key that the record has in its stream, if `row` has its position as its key. Only an
  ///   erasure reads it.
  func write(_ row: RecordRow, sourceKey: RawBytes? = nil, into buffer: inout ByteBuffer) {
    // The members that are kept of an object form a JSON record.
    let form: UInt8 = row.form == .opaque ? 0 : row.isJSON || fields != nil ? 1 : 8
    let flags: UInt8 = form | (row.key == nil ? 0 : 2) | (keepsHeaders ? 4 : 0)
    buffer.writeInteger(sourceKey == nil ? flags : flags | 16)
    buffer.writeSigned(Int64(row.shard))
    buffer.writeSigned(row.offset)
    buffer.writeSigned(row.timeMilliseconds)
    if let sourceKey { buffer.writeSized(sourceKey) }
    if let key = row.key { buffer.writeSized(key) }
    if keepsHeaders { buffer.writeSized(row.headers) }
    guard let fields else {
      buffer.writeBytes(row.value)
      return
    }
    buffer.writeObject(row.form == .opaque ? RawBytes(literal: "{}") : row.document) { name in
      fields.contains { $0.withUnsafeBytes(name.hasSameBytes) } ? .keep : .remove
    }
  }

  /// The row borrows from `value`.
  static func read(_ value: RawBytes) -> RecordRow {
    var decoder = StateDecoder(value)
    let flags = decoder.byte()
    let (shard, offset, time) = (decoder.signed(), decoder.signed(), decoder.signed())
    if flags & 16 != 0 { _ = decoder.sized() }
    var row = RecordRow(
      value: .empty, key: flags & 2 == 0 ? nil : decoder.sized(), offset: offset,
      timeMilliseconds: time, shard: Int32(truncatingIfNeeded: shard),
      form: flags & 1 != 0 ? .json : flags & 8 != 0 ? .objectText : .opaque)
    if flags & 4 != 0 { row.headers = decoder.sized() }
    row.value = decoder.rest
    return row
  }

  /// Returns the `sourceKey` that `write` was given. It borrows from `value`, which may be empty.
  static func sourceKey(in value: RawBytes) -> RawBytes? {
    guard let flags = value.first, flags & 16 != 0 else { return nil }
    var decoder = StateDecoder(value)
    _ = (decoder.byte(), decoder.signed(), decoder.signed(), decoder.signed())
    return decoder.sized()
  }
}

/// A hash of the columns that a join compares for equality.
///
/// Values that SQLite can consider equal have the same hash. That includes 5, 5.0 and '5', because a comparison with a
/// `CAST` or a metadata column converts its other operand. SQLite checks the condition again for each candidate.
struct RecordHash {
  /// `record_hash(stored value, column name, ...)`, which the indexes of a state file use.
  static let functionName = "record_hash"
  /// Starts the name of a declared decimal that may be long. No UTF-8 text has this byte.
  static let longMarker: UInt8 = 0xff

  private(set) var value: Int64 = 0

  mutating func add(_ column: SQLValue) {
    let hash: Int64
    switch column {
    case .text(let bytes):
      hash = Self.number(in: bytes).map(Self.hash) ?? Int64(bitPattern: KeyHash.xxh64(bytes))
    case .json(let bytes), .blob(let bytes): hash = Int64(bitPattern: KeyHash.xxh64(bytes))
    default: hash = Self.hash(column)
    }
    value = value &* 0x100_0000_01b3 &+ hash
  }

  static func register(on database: OpaquePointer) -> Int32 {
    sqlite3_create_function(
      database, functionName, -1, SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS, nil,
      { context, count, arguments in
        let arguments = UnsafeBufferPointer(start: arguments, count: Int(count))
        guard let stored = arguments.first,
          let value = StateEntry.value(inStored: SQLValue.bytes(of: stored))
        else { return }
        let row = StateRecord.read(value)
        var hash = RecordHash()
        for name in arguments.dropFirst() { hash.add(column: SQLValue.bytes(of: name), of: row) }
        sqlite3_result_int64(context, hash.value)
      }, nil, nil)
  }

  private mutating func add(column name: RawBytes, of row: RecordRow) {
    switch name.first == UInt8(ascii: "_") ? TableColumns.Metadata.named(name.string) : nil {
    case .key: add(row.key.map(SQLValue.text) ?? .null)
    case .time: add(.integer(row.timeMilliseconds))
    case .shard: add(.integer(Int64(row.shard)))
    case .offset: add(.integer(row.offset))
    default:
      let mayBeLong = name.first == Self.longMarker
      let json = JSONMembers.value(
        named: name.part(from: mayBeLong ? 1 : 0, to: name.count), in: row.document)
      SQLValue.decoding(json: json ?? .empty, mayBeLong: mayBeLong) { add($0) }
    }
  }

  /// A real is rounded, because SQLite's conversion to text keeps only 15 digits.
  private static func hash(_ number: SQLValue) -> Int64 {
    number.exactInteger ?? Int64(Float(number.number ?? 0).bitPattern)
  }

  /// Returns the number that SQLite's numeric affinity would make of the text, if any.
  private static func number(in text: RawBytes) -> SQLValue? {
    let isCandidate = text.allSatisfy {
      $0 &- 0x2b <= 0x39 - 0x2b || $0 | 0x20 == UInt8(ascii: "e") || $0 <= 0x20
    }
    guard isCandidate else { return nil }
    let trimmed = String(decoding: text.filter { $0 > 0x20 }, as: UTF8.self)
    return Int64(trimmed).map(SQLValue.integer) ?? Double(trimmed).map(SQLValue.real)
  }
}

extension JSONMembers {
  /// Returns the JSON text of the object's last member with this name.
  static func value(named name: RawBytes, in object: RawBytes) -> RawBytes? {
    var members = JSONMembers(object: object)
    var found: RawBytes?
    while let member = members?.next() {
      if member.withName(name.hasSameBytes) { found = member.value }
    }
    return found
  }
}
