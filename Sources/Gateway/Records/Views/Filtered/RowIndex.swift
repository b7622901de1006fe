// Finds the filtered live readers that a change of a row can concern.
import NIOCore
import Wire

/// A change concerns the readers whose equalities the new row satisfies, and those who have the row and may lose it.
/// A lookup takes a time that depends on the number of those readers, and not on the number of all readers.
struct RowIndex {
  /// The place of one reader in the index. A reader without fields is a candidate for every change.
  struct Entry {
    fileprivate var fields: [IndexedField] = []
    fileprivate var combinations: [[FilterConstant]] = [[]]
  }

  private static let fieldsMax = 4
  private static let combinationsMax = 1024
  /// Each distinct list of fields costs a lookup per change.
  private static let fieldListsMax = 32

  private var byConstants: [[IndexedField]: [[FilterConstant]: Set<RowFollower>]] = [:]
  private var byKey: [ByteBuffer: Set<RowFollower>] = [:]

  mutating func add(_ follower: RowFollower, _ equalities: FilterEqualities) -> Entry {
    let fields = Array(equalities.keys.ordered { $0.name < $1.name }.prefix(Self.fieldsMax))
    let combinations = equalities.combinations(of: fields, countMax: Self.combinationsMax)
    var entry = Entry(
      fields: Array(fields.prefix(combinations.first?.count ?? 0)), combinations: combinations)
    if byConstants[entry.fields] == nil, byConstants.count >= Self.fieldListsMax { entry = Entry() }
    for constants in entry.combinations {
      byConstants[entry.fields, default: [:]][constants, default: []].insert(follower)
    }
    return entry
  }

  mutating func remove(_ follower: RowFollower, at entry: Entry) {
    for constants in entry.combinations {
      byConstants[entry.fields]?[constants]?.remove(follower)
      if byConstants[entry.fields]?[constants]?.isEmpty == true {
        byConstants[entry.fields]?[constants] = nil
      }
    }
    if byConstants[entry.fields]?.isEmpty == true { byConstants[entry.fields] = nil }
  }

  mutating func watch(_ key: ByteBuffer, for follower: RowFollower) {
    byKey[key, default: []].insert(follower)
  }

  mutating func unwatch(_ key: ByteBuffer, for follower: RowFollower) {
    byKey[key]?.remove(follower)
    if byKey[key]?.isEmpty == true { byKey[key] = nil }
  }

  /// A reader can occur more than once.
  func candidates(for change: RowChange) -> [RowFollower] {
    var found = Array(byKey[change.key] ?? [])
    guard !change.row.isDeletion else { return found }
    lists: for (fields, followers) in byConstants {
      var constants: [FilterConstant] = []
      for field in fields {
        switch RowField(field, of: change.row) {
        case .constant(let constant, _): constants.append(constant)
        case .other: continue lists
        case .unknown:
          found += followers.values.joined()
          continue lists
        }
      }
      found += followers[constants] ?? []
    }
    return found
  }
}

extension IndexedField {
  fileprivate var name: String {
    if case .member(let path) = self { path.joined(separator: ".") } else { "" }
  }
}
