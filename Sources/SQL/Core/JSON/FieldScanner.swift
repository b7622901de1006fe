// Locates a fixed set of top-level fields in records, and notes which types they had.
import Wire

/// The state is in manually managed memory, so that scanning causes no reference counting. The owner calls `free`.
struct FieldScanner {
  struct Types: OptionSet {
    let rawValue: UInt8
    static var text: Types { Types(rawValue: 1) }
    static var number: Types { Types(rawValue: 2) }
    static var boolean: Types { Types(rawValue: 4) }
    static var null: Types { Types(rawValue: 8) }
    /// An object or an array.
    static var container: Types { Types(rawValue: 64) }
  }

  struct Slot {
    let name: RawBytes
    /// The JSON text in the latest record. It is empty if the field is missing.
    var value = RawBytes.empty
    var types: Types = []
    /// Whether the statement read text from the field, instead of only scanning a record that has some.
    var hasReadText = false
    var longNumbers = LongNumbers.rounded
    /// Whether the statement orders the field or computes with it, so that an integer beyond 64 bits is an error.
    var isOrdered = false
    /// The union of `TimeText.spelling` over the sampled records.
    var timeSpellings: UInt64 = 0
  }

  let slots: UnsafeMutableBufferPointer<Slot>
  /// The number of records scanned.
  private(set) var records = 0
  /// For each slot whose field has not occurred, a similar name that has.
  private(set) var similarNames: [Int: String] = [:]
  /// Whether a record had no fields because it was opaque, or because it was a JSON array.
  private(set) var hasMet = (opaque: false, array: false)
  /// One bit for each name's length modulo 64, which rejects most other members without a comparison.
  private let lengths: UInt64
  private var shape = RecordShape()
  /// Learning a shape costs several scans, so it waits for this many records that have another one.
  private var mismatchesUntilLearning = 4

  init(names: [String]) {
    slots = .allocate(capacity: names.count)
    for (index, name) in names.enumerated() {
      let copy = UnsafeMutableRawBufferPointer.allocate(byteCount: name.utf8.count, alignment: 1)
      copy.copyBytes(from: name.utf8)
      slots.initializeElement(at: index, to: Slot(name: RawBytes(copy)))
    }
    lengths = names.reduce(0) { $0 | 1 &<< UInt64($1.utf8.count) }
  }

  func free() {
    for slot in slots { slot.name.deallocate() }
    slots.deallocate()
    shape.free()
  }

  /// Sets each slot's value. The whole record is scanned, because the last of repeated names counts.
  @inline(always)
  mutating func scan(_ row: RecordRow) {
    if row.form == .opaque, !row.value.isEmpty { hasMet.opaque = true }
    scan(row.document)
  }

  mutating func scan(_ json: RawBytes) {
    let slots = slots
    for index in slots.indices { slots[index].value = .empty }
    records &+= 1
    guard shape.match(json, slots: slots) || scanMembers(of: json) else { return }
    for index in slots.indices where !slots[index].value.isEmpty {
      slots[index].types.formUnion(Self.type(startingWith: slots[index].value[0]))
    }
    // Records 1, 2, 4, 8 and so on are sampled.
    if records & (records &- 1) == 0 { sample(json) }
  }

  /// Returns false if the record is not an object.
  @inline(never)
  private mutating func scanMembers(of json: RawBytes) -> Bool {
    let (slots, lengths) = (slots, lengths)
    func slot(named name: RawBytes) -> Int? {
      guard lengths &>> UInt64(truncatingIfNeeded: name.count) & 1 != 0 else { return nil }
      return slots.indices.first { slots[$0].name.hasSameBytes(as: name) }
    }
    for index in slots.indices { slots[index].value = .empty }
    guard var members = JSONMembers(object: json) else {
      if json.first == UInt8(ascii: "[") { hasMet.array = true }
      return false
    }
    while let member = members.next() {
      let index = member.nameHasEscapes ? member.withName(slot) : slot(named: member.rawName)
      if let index { slots[index].value = member.value }
    }
    mismatchesUntilLearning -= 1
    if mismatchesUntilLearning == 0 {
      shape.learn(from: json, slotOfName: slot)
      mismatchesUntilLearning = 64
    }
    return true
  }

  mutating func resetObservations() {
    (records, hasMet) = (0, (false, false))
    if !similarNames.isEmpty { similarNames = [:] }
    for index in slots.indices { (slots[index].types, slots[index].hasReadText) = ([], false) }
  }

  @inline(always)
  static func type(startingWith byte: UInt8) -> Types {
    if byte == UInt8(ascii: "\"") { return .text }
    if byte <= UInt8(ascii: "9") { return .number }
    if byte | 0x20 == UInt8(ascii: "{") { return .container }
    return byte == UInt8(ascii: "n") ? .null : .boolean
  }

  @inline(never)
  private mutating func sample(_ json: RawBytes) {
    for index in slots.indices where slots[index].value.first == UInt8(ascii: "\"") {
      let quoted = slots[index].value
      guard quoted.count > 2 else { continue }
      slots[index].timeSpellings |= TimeText.spelling(
        of: quoted.part(from: 1, to: quoted.count - 1))
    }
    for index in slots.indices where slots[index].types.isEmpty && similarNames[index] == nil {
      similarNames[index] = JSONMembers.name(similarTo: slots[index].name, in: json)
    }
  }
}

extension JSONMembers {
  /// Returns the name of a member of the object that a user could have misspelled as `wanted`.
  static func name(similarTo wanted: RawBytes, in object: RawBytes) -> String? {
    guard var members = JSONMembers(object: object) else { return nil }
    var candidates: [String] = []
    while candidates.count < 64, let member = members.next() {
      guard abs(member.rawName.count - wanted.count) <= max(1, wanted.count / 3) else { continue }
      candidates.append(member.withName { $0.string })
    }
    let folded = wanted.string.asciiLowercased
    return candidates.first { $0.asciiLowercased == folded }
      ?? (wanted.count > 2 ? Spelling.nearest(to: wanted.string, among: candidates) : nil)
  }
}
