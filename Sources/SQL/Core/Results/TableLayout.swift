// Spreads the members of `*` over a fixed list of columns, for the formats that name their columns before the rows.
import NIOCore
import Wire

/// The rows are the arrays that `RowEncoder.writeArray` produces. Each `*` gets a column for every member that occurs
/// in the result, in the order of first occurrence.
struct ResultLayout {
  static let membersMax = 2000

  private struct Star {
    var names: [[UInt8]] = []
    var positions: [[UInt8]: Int] = [:]

    /// Records usually repeat the same members in the same order, so `guess` avoids most lookups.
    func position(of name: RawBytes, guess: Int) -> Int? {
      if guess < names.count, names[guess].withUnsafeBytes(name.hasSameBytes) { return guess }
      return positions[Array(name)]
    }
  }

  private let columns: [RowEncoder.Column]
  /// One entry for each of `columns`.
  private var stars: [Star?]
  /// The JSON text of the cells of the current row.
  private var cells: [RawBytes] = []

  init(_ columns: [RowEncoder.Column]) {
    self.columns = columns
    stars = columns.map { $0.isStar ? Star() : nil }
  }

  var hasStar: Bool { columns.contains(where: \.isStar) }

  var names: [String] {
    var taken = UniqueNames(taken: columns.filter { !$0.isStar }.map { Array($0.name.utf8) })
    return zip(columns, stars).flatMap { column, star in
      star?.names.map { String(decoding: taken.claim($0), as: UTF8.self) } ?? [column.name]
    }
  }

  /// Adds columns for the new members of a row.
  mutating func include(_ row: RawBytes) throws(SQLError) {
    var elements = JSONMembers(row)
    for index in stars.indices {
      guard let element = elements?.next(), stars[index] != nil,
        var members = JSONMembers(object: element.value)
      else { continue }
      var guess = 0
      while let member = members.next() {
        let position = member.withName { name in
          if let known = stars[index]?.position(of: name, guess: guess) { return known }
          let added = stars[index]?.names.count ?? 0
          stars[index]?.names.append(Array(name))
          stars[index]?.positions[Array(name)] = added
          return added
        }
        guard position < Self.membersMax, member.rawName.count <= 4096 else {
          throw SQLError(
            .limitExceeded,
            "* stands for more than \(Self.membersMax) fields, or for a name of more than 4096 "
              + "bytes. Name the fields, select _value, or request NDJSON.")
        }
        guess = position + 1
      }
    }
  }

  /// Adds columns for members that no row needs to have, as far as `membersMax` allows.
  mutating func include(members: [String]) {
    for index in stars.indices {
      guard var star = stars[index] else { continue }
      for name in members.map({ Array($0.utf8) })
      where star.positions[name] == nil && star.names.count < Self.membersMax {
        star.positions[name] = star.names.count
        star.names.append(name)
      }
      stars[index] = star
    }
  }

  /// Writes a row as a line of CSV or as a JSON array.
  mutating func write(
    _ row: RawBytes, as format: SQLStatement.RowFormat, into buffer: inout ByteBuffer
  ) throws(SQLError) {
    cells.removeAll(keepingCapacity: true)
    var elements = JSONMembers(row)
    for star in stars {
      guard let element = elements?.next() else { break }
      guard let star else {
        cells.append(element.value)
        continue
      }
      let first = cells.count
      cells += repeatElement(RawBytes(literal: "null"), count: star.names.count)
      var members = JSONMembers(object: element.value)
      var guess = 0
      while let member = members?.next() {
        guard let position = member.withName({ star.position(of: $0, guess: guess) }) else {
          throw SQLError(
            .failed,
            "The fields of * changed while the result was written. Name them, or request NDJSON.")
        }
        cells[first + position] = member.value
        guess = position + 1
      }
    }
    guard !format.isCSV else {
      return CSVLine.write(json: cells, escapesFormulas: format == .csv, into: &buffer)
    }
    buffer.writeASCII("[")
    for (index, cell) in cells.enumerated() {
      if index > 0 { buffer.writeASCII(",") }
      buffer.writeBytes(cell)
    }
    buffer.writeStaticString("]\n")
  }
}
