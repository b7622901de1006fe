// Describes where an operator keeps the data of erased keys, and how it removes that data.
import NIOCore
import SQLErasure
import Wire

/// The keys to erase from one input of a statement, or from its rows.
package struct ErasureTarget {
  let keys: ErasedKeySet
  /// Nil if the keys are those of the view's rows.
  var input: Int?
  let ends: [Offset]

  /// Whether the record has one of the keys, and was appended before the erasure.
  func includes(_ row: RecordRow, withKey key: RawBytes) -> Bool {
    keys.contains(key) && row.streamOffset < ends.dropFirst(Int(row.shard)).first ?? .zero
  }
}

/// A search of one keyspace. The keys that it passes on lack the prefix of that keyspace.
struct StateSearch {
  enum Removal {
    /// The match is a record key, for which the input gets a `null` record. If `isChecked`, the entry must be gone.
    case deleteRecord(isChecked: Bool)
    case call((_ match: ByteBuffer, StepOutput) throws(SQLError) -> Void)
    /// The evaluator is given the match and removes it in its next steps, after which the entry must be gone.
    case inStep((_ match: ByteBuffer) -> Void)
  }

  let keyspace: KeyRange
  var removal: Removal
  /// Returns the match if the entry belongs to an erased key.
  var match: (_ key: RawBytes, _ value: RawBytes) -> ByteBuffer?

  /// Creates a search whose matches are the keys of the entries for which `isErased` is true.
  init(
    _ keyspace: KeyRange, _ removal: Removal,
    where isErased: @escaping (_ key: RawBytes, _ value: RawBytes) -> Bool
  ) {
    (self.keyspace, self.removal) = (keyspace, removal)
    match = { isErased($0, $1) ? ByteBuffer(bytes: $0) : nil }
  }

  /// Creates the search of a keyspace that has the latest record or row of each record key.
  init(latestRecordsIn keyspace: KeyRange, _ target: ErasureTarget) {
    self.init(keyspace, .deleteRecord(isChecked: true)) { key, _ in target.keys.contains(key) }
  }
}

/// The empty value changes nothing.
package struct Retractor {
  var searches: [StateSearch] = []
  /// Whether the removal also takes away the later records of the keys, which must then be taken in again.
  var needsLaterRecords = false
  /// Runs after the last removal by a call.
  var finish: (StepOutput) throws(SQLError) -> Void = { _ in }
}

extension InputTrace {
  static let ungrouped = InputTrace(
    gap: "The statement does not group by the _key of this input, so its state cannot be traced "
      + "to a key.")
  static let lookedUp = InputTrace(
    gap: "The key's record is removed from the joined table, but the rows keep the values that "
      + "they have taken from it.")
  static let earlierRows = InputTrace(replacesHistory: true)
}

extension GroupStore {
  /// Returns the retractor of the groups whose keys match.
  func retractor(_ layout: RowKeyLayout, _ target: ErasureTarget) -> Retractor {
    let removal = StateSearch.Removal.call { [self] group, output throws(SQLError) in
      try setRow(ByteBuffer(), of: group, output: output)
    }
    let searches = groupKeyspaces.map {
      StateSearch($0, removal) { key, _ in layout.matches(key, target.keys) }
    }
    return Retractor(searches: searches, needsLaterRecords: true, finish: updateTopList)
  }
}

extension RecordStore {
  /// Returns a search for the records that are stored under their times and positions.
  func search(_ target: ErasureTarget, removed: @escaping () throws(SQLError) -> Void)
    -> StateSearch
  {
    let removal = StateSearch.Removal.call { [self] key, _ throws(SQLError) in
      defer { withExtendedLifetime(key) {} }
      try delete(key.rawBytes)
      try removed()
    }
    return StateSearch(keyspace, removal) { _, value in
      let row = StateRecord.read(value)
      return row.key.map { target.includes(row, withKey: $0) } == true
    }
  }
}
