// Keeps the changes that a view over tables has rejected, until their row or a joined one is corrected.
import NIOCore
import Wire

/// Holds at most one change for each key of each table. An empty value stands for a delete.
final class DeferredChanges {
  /// Every step of a join tries all of them again.
  private static let countMax = 1000
  /// Stands for an input in the entries that mark the groups whose rows cannot be computed.
  static let groups = 255

  private let state: StateFile
  private let range: KeyRange
  private var keys: Set<ByteBuffer> = []

  init(in state: StateFile, scope: KeyScope) {
    (self.state, range) = (state, scope[.deferredChanges])
  }

  func keyspace(ofInput input: Int) -> KeyRange { KeyRange(prefix: fullKey(.empty, input)) }

  func count(ofInput input: Int) -> Int {
    keys.count { $0.rawBytes[range.start.readableBytes] == input }
  }

  /// Call it at the start of each step.
  func load() throws(SQLError) {
    keys = []
    try state.scan(from: range.start.rawBytes, to: range.end.rawBytes) { entry in
      keys.insert(ByteBuffer(bytes: entry.key)).inserted
    }
  }

  /// Returns false if the limit has been reached.
  /// - Parameter row: Nil for a delete.
  func add(
    _ row: RecordRow?, key: RawBytes, sourceKey: RawBytes?, input: Int, _ format: StateRecord
  ) throws(SQLError) -> Bool {
    guard keys.count < Self.countMax else { return false }
    var value = ByteBuffer()
    if let row { format.write(row, sourceKey: sourceKey, into: &value) }
    try state.put(keys.insert(fullKey(key, input)).memberAfterInsert, value)
    return true
  }

  func remove(key: RawBytes, input: Int) throws(SQLError) {
    if !keys.isEmpty, let stored = keys.remove(fullKey(key, input)) { try state.delete(stored) }
  }

  /// The mark has only a hash of the group's key, which may have to be erased.
  func mark(group: RawBytes, hasFailed: Bool) throws(SQLError) {
    guard hasFailed || !keys.isEmpty else { return }
    let key = ByteBuffer(integer: KeyHash.xxh64(group))
    defer { withExtendedLifetime(key) {} }
    guard hasFailed else { return try remove(key: key.rawBytes, input: Self.groups) }
    guard keys.count < Self.countMax else { return }
    try state.put(keys.insert(fullKey(key.rawBytes, Self.groups)).memberAfterInsert, ByteBuffer())
  }

  /// Removes the changes that `apply` accepts.
  /// - Returns: Whether it accepted any.
  func retry(
    _ apply: (RecordRow?, _ key: RawBytes, _ sourceKey: RawBytes?, _ input: Int) throws(SQLError) ->
      Bool
  ) throws(SQLError) -> Bool {
    let count = keys.count
    for stored in Array(keys).sortedByKey({ $0 }) {
      guard let value = try state.get(stored) else { continue }
      let start = range.start.readableBytes
      let (input, key) = (Int(stored.rawBytes[start]), stored.dropping(first: start + 1))
      guard input != Self.groups else { continue }
      defer { withExtendedLifetime((key, value)) {} }
      let row = value.readableBytes == 0 ? nil : StateRecord.read(value.rawBytes)
      if try apply(row, key.rawBytes, StateRecord.sourceKey(in: value.rawBytes), input) {
        try remove(key: key.rawBytes, input: input)
      }
    }
    return keys.count < count
  }

  private func fullKey(_ key: RawBytes, _ input: Int) -> ByteBuffer {
    var full = range.start
    full.writeInteger(UInt8(input))
    full.writeBytes(key)
    return full
  }
}
