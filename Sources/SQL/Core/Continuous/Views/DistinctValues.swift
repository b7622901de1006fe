// Remembers which values the `DISTINCT` aggregates of a view's groups have seen.
import NIOCore
import SQLErasure
import Wire

/// Where a view stores its groups and their `DISTINCT` values.
package struct DistinctLayout {
  /// The slots of each set.
  package let sets: [[Int]]
  package let groups: [KeyRange]
  package let values: KeyRange
  /// Returns the end of a group's stored value that follows its row and times.
  package let accumulators: (RawBytes) -> RawBytes
}

/// Each value of a set has one bit for each aggregate that shares the set. A group keeps its values either in a short
/// list that is stored with its accumulators, or in entries of `Keyspace.distinctValues`, but never in both.
/// See docs/dev/formats.md.
final class DistinctValues {
  /// For each value: the length of its name, which is below 128, its name, and its bits. A name is the number of the
  /// set and the value.
  typealias List = [UInt8]

  private struct Entry {
    let storedBits: UInt8
    var bits: UInt8
  }

  /// A longer list would cost more to rewrite with each change of its group than its entries cost to look up.
  private static let listBytesMax = 1024
  /// The approximate memory of an entry besides its key.
  private static let overheadBytes = 128

  /// The memory that has been used since `discard`.
  private(set) var usedBytes = 0
  private let state: StateFile
  private let store: GroupStore
  /// The entries that this step has read or changed.
  private var keys = KeyTable()
  private var entries: [Entry] = []
  /// The earlier bits of the entries that have changed since `beginUndo`.
  private var undoLog: [(number: Int, bits: UInt8)]?
  private var name = ByteBuffer()
  private var key = ByteBuffer()

  init(in state: StateFile, store: GroupStore) { (self.state, self.store) = (state, store) }

  /// Sets bits of a value, and returns those of them that were not set before.
  /// - Parameters:
  ///   - list: The group's list, or nil if it uses entries. It becomes nil when it is full.
  ///   - isStored: Whether an earlier step has saved the group.
  func add(
    _ bits: UInt8, to value: SQLValue, set: Int, group: RawBytes, list: inout List?, isStored: Bool
  ) throws(SQLError) -> UInt8 {
    name.clear()
    name.writeInteger(UInt16(set))
    GroupKey.write(element: value, into: &name)
    let name = name.rawBytes
    if let earlier = list?.setBits(bits, of: name) { return bits & ~earlier }
    if let count = list?.count, name.count < 128, count + name.count + 2 <= Self.listBytesMax {
      list?.append(UInt8(name.count))
      list?.append(contentsOf: name)
      list?.append(bits)
      usedBytes += 2 * name.count
      return bits
    }
    guard let full = list.take() else {
      return try addToEntry(bits, name: name, group: group, isStored: isStored)
    }
    let buffer = ByteBuffer(bytes: full)
    defer { withExtendedLifetime(buffer) {} }
    var decoder = StateDecoder(buffer.rawBytes)
    while !decoder.isAtEnd {
      let (name, bits) = (decoder.sized(), decoder.byte())
      _ = try addToEntry(bits, name: name, group: group, isStored: false)
    }
    return try addToEntry(bits, name: name, group: group, isStored: false)
  }

  private func addToEntry(_ bits: UInt8, name: RawBytes, group: RawBytes, isStored: Bool)
    throws(SQLError) -> UInt8
  {
    store.writeDistinctPrefix(of: group, into: &key)
    key.writeBytes(name)
    let key = key.rawBytes
    let number: Int
    if let known = keys.number(of: key) {
      number = known
    } else {
      let stored = isStored ? try state.get(key).map { $0.first ?? 1 } ?? 0 : 0
      number = keys.add(key)
      entries.append(Entry(storedBits: stored, bits: stored))
      usedBytes += Self.overheadBytes + key.count
    }
    let earlier = entries[number].bits
    undoLog?.append((number, earlier))
    entries[number].bits |= bits
    return bits & ~earlier
  }

  /// Starts to log the changes of entries. The caller restores the lists itself.
  func beginUndo() { undoLog = [] }

  func undo() {
    for (number, bits) in (undoLog ?? []).reversed() { entries[number].bits = bits }
  }

  func save() throws(SQLError) {
    for (key, number) in keys.sorted(where: { entries[$0].bits != entries[$0].storedBits }) {
      name.clear()
      if entries[number].bits != 1 { name.writeInteger(entries[number].bits) }
      try state.put(key, name.rawBytes)
    }
  }

  func discard() { (keys, entries, undoLog, usedBytes) = (KeyTable(), [], nil, 0) }

  /// Forgets the erased keys in the sets whose values are record keys. The totals stay, and so do the rows.
  func retractor(of target: ErasureTarget, in sets: [Int], hasLists: Bool) -> Retractor {
    guard !sets.isEmpty else { return Retractor() }
    let (state, store) = (state, store)
    func isErased(_ name: RawBytes) -> Bool {
      var decoder = StateDecoder(name)
      let (high, low) = (Int(decoder.byte()), Int(decoder.byte()))
      return sets.contains(high << 8 | low)
        && RowKeyLayout.soleTerm.matches(decoder.rest, target.keys)
    }
    // Returns the stored value of a group without the keys, or nil if its list has none of them.
    func cleaned(_ value: RawBytes) -> ByteBuffer? {
      var decoder = StateDecoder(store.accumulators(in: value))
      guard decoder.byte() != 0 else { return nil }
      var result = ByteBuffer(bytes: value.dropLast(decoder.rest.count))
      var (list, kept) = (StateDecoder(decoder.sized()), ByteBuffer())
      while !list.isAtEnd {
        let (name, bits) = (list.sized(), list.byte())
        guard !isErased(name) else { continue }
        kept.writeSized(name)
        kept.writeInteger(bits)
      }
      kept.withUnsafeReadableBytes { result.writeSized($0) }
      result.writeBytes(decoder.rest)
      return result.readableBytes < value.count ? result : nil
    }
    let delete = StateSearch.Removal.call { key, _ throws(SQLError) in
      try state.delete(store.distinctKeyspace.start.followed(by: key))
    }
    let entries = StateSearch(store.distinctKeyspace, delete) { key, _ in
      var decoder = StateDecoder(key)
      _ = decoder.sized()
      return isErased(decoder.rest)
    }
    let lists = store.groupKeyspaces.map { keyspace -> StateSearch in
      let rewrite = StateSearch.Removal.call { group, _ throws(SQLError) in
        let key = keyspace.start.followed(by: group)
        guard let value = try state.get(key)?.withUnsafeReadableBytes(cleaned) else { return }
        try state.put(key, value)
      }
      return StateSearch(keyspace, rewrite) { _, value in cleaned(value) != nil }
    }
    return Retractor(searches: [entries] + (hasLists ? lists : []))
  }

  /// Reads what `write` has written.
  static func list(from decoder: inout StateDecoder) -> List? {
    decoder.byte() == 0 ? nil : List(decoder.sized())
  }

  static func write(_ list: List?, into buffer: inout ByteBuffer) {
    buffer.writeInteger(UInt8(list == nil ? 0 : 1))
    list?.withUnsafeBytes { buffer.writeSized($0) }
  }
}

extension DistinctValues.List {
  /// Returns the earlier bits, or nil if the list does not have the name.
  fileprivate mutating func setBits(_ bits: UInt8, of name: RawBytes) -> UInt8? {
    withUnsafeMutableBytes { bytes in
      var start = 0
      while start < bytes.count, case let end = start + 1 + Int(bytes[start]), end < bytes.count {
        // Names mostly differ at their end.
        if bytes[end - 1] == name[name.count - 1],
          RawBytes(bytes).part(from: start + 1, to: end).hasSameBytes(as: name)
        {
          defer { bytes[end] |= bits }
          return bytes[end]
        }
        start = end + 1
      }
      return nil
    }
  }
}
