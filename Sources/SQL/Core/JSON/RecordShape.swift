// Scans a record that has the same members in the same order as an earlier one, without parsing their names.
import Wire

/// The text between the values of an object. Another valid object that has the same text there has the same members.
///
/// The memory is managed manually, as in `FieldScanner`. The owner calls `free`.
struct RecordShape {
  /// Up to eight bytes of the text.
  private struct Piece {
    var word: UInt64
    var mask: UInt64
    var length: Int32
    /// The slot of the value that follows, or one of the constants below.
    var slot: Int32

    static var unusedValue: Int32 { -1 }
    static var noValue: Int32 { -2 }
  }

  private static var piecesMax: Int { 512 }
  private var pieces = UnsafeMutableBufferPointer<Piece>(start: nil, count: 0)

  func free() { pieces.deallocate() }

  /// Takes the shape of the record, unless it is not an object or has too many members.
  mutating func learn(from json: RawBytes, slotOfName: (RawBytes) -> Int?) {
    guard json.count >= 8, let base = json.baseAddress, var members = JSONMembers(object: json)
    else { return }
    var (found, position) = ([Piece](), 0)
    func addText(until end: Int, slot: Int32) {
      repeat {
        let length = min(end - position, 8)
        let mask = UInt64.max >> (64 - 8 * length)
        found.append(
          Piece(
            word: json.word(at: position) & mask, mask: mask, length: Int32(length),
            slot: position + length == end ? slot : Piece.noValue))
        position += length
      } while position < end && found.count < Self.piecesMax
    }
    while let member = members.next() {
      guard let start = member.value.baseAddress, found.count < Self.piecesMax else { return }
      addText(
        until: start - base, slot: member.withName(slotOfName).map(Int32.init) ?? Piece.unusedValue)
      position += member.value.count
    }
    addText(until: json.count, slot: Piece.noValue)
    guard found.count < Self.piecesMax else { return }
    free()
    pieces = .allocate(capacity: found.count)
    _ = pieces.initialize(fromContentsOf: found)
  }

  /// Returns false if the record has another shape. Some slots may have been set then.
  @inline(always)
  func match(_ json: RawBytes, slots: UnsafeMutableBufferPointer<FieldScanner.Slot>) -> Bool {
    guard json.count >= 8 else { return false }
    var position = 0
    for piece in pieces {
      guard json.word(at: position) & piece.mask == piece.word else { return false }
      position &+= Int(piece.length)
      guard piece.slot != Piece.noValue else { continue }
      guard position < json.count, case let end = Self.endOfValue(at: position, in: json),
        end > position, end < json.count
      else { return false }
      if piece.slot >= 0 { slots[Int(piece.slot)].value = json.part(from: position, to: end) }
      position = end
    }
    return position == json.count
  }

  /// Returns `start` if whitespace is there, and at least `json.count` if the value does not end.
  @inline(always)
  private static func endOfValue(at start: Int, in json: RawBytes) -> Int {
    let first = json[start]
    if first == UInt8(ascii: "\"") { return endOfString(at: start, in: json) }
    if first | 0x20 == UInt8(ascii: "{") { return endOfContainer(at: start, in: json) }
    var position = start
    while true {
      let word = json.word(at: position)
      let hits = word.bytes(below: 0x21) | word.bytes(equalTo: ",") | word.bytes(equalTo: "}")
      if hits != 0 { return position &+ hits.firstMarkedByte }
      position &+= 8
    }
  }

  @inline(always)
  private static func endOfString(at start: Int, in json: RawBytes) -> Int {
    var position = start &+ 1
    while position < json.count {
      let word = json.word(at: position)
      let hits = word.bytes(equalTo: "\"") | word.bytes(equalTo: "\\")
      guard hits != 0 else {
        position &+= 8
        continue
      }
      position &+= hits.firstMarkedByte
      if json[position] == UInt8(ascii: "\"") { return position &+ 1 }
      position &+= 2
    }
    return position
  }

  private static func endOfContainer(at start: Int, in json: RawBytes) -> Int {
    var (position, depth) = (start, 0)
    repeat {
      let byte = json[position]
      position = byte == UInt8(ascii: "\"") ? endOfString(at: position, in: json) : position &+ 1
      // A bracket differs from a brace in one bit.
      if byte | 0x20 == UInt8(ascii: "{") { depth &+= 1 }
      if byte | 0x20 == UInt8(ascii: "}") { depth &-= 1 }
    } while depth > 0 && position < json.count
    return position
  }
}
