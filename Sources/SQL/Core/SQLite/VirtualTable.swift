// The memory management that all virtual tables share.
import CSQLite

struct VirtualTable {
  /// The callbacks of a read-only table without row IDs. They are never changed or freed.
  struct Module: Sendable {
    private let address: UInt

    init(_ configure: (inout sqlite3_module) -> Void) {
      var module = sqlite3_module()
      module.iVersion = 1
      module.xDisconnect = { table in
        UnsafeMutableRawPointer(table)?.deallocate()
        return SQLITE_OK
      }
      module.xRowid = { _, _ in SQLITE_INTERNAL }
      configure(&module)
      let pointer = UnsafeMutablePointer<sqlite3_module>.allocate(capacity: 1)
      pointer.initialize(to: module)
      address = UInt(bitPattern: pointer)
    }

    var pointer: UnsafePointer<sqlite3_module>? { UnsafePointer(bitPattern: address) }
  }

  /// Must be first, because SQLite addresses the table through it.
  private var base = sqlite3_vtab()
  private let owner: UnsafeMutableRawPointer?
  /// Distinguishes tables that share a module.
  private let variant: Int

  private init(owner: UnsafeMutableRawPointer?, variant: Int) {
    self.owner = owner
    self.variant = variant
  }

  static func allocate(
    owner: UnsafeMutableRawPointer?, variant: Int = 0
  ) -> UnsafeMutablePointer<sqlite3_vtab> {
    let table = UnsafeMutablePointer<VirtualTable>.allocate(capacity: 1)
    table.initialize(to: VirtualTable(owner: owner, variant: variant))
    return UnsafeMutableRawPointer(table).assumingMemoryBound(to: sqlite3_vtab.self)
  }

  static func owner(of table: UnsafeMutablePointer<sqlite3_vtab>?) -> UnsafeMutableRawPointer {
    at(table).owner.unsafelyUnwrapped
  }

  static func variant(of table: UnsafeMutablePointer<sqlite3_vtab>?) -> Int { at(table).variant }

  private static func at(_ table: UnsafeMutablePointer<sqlite3_vtab>?) -> VirtualTable {
    UnsafeRawPointer(table.unsafelyUnwrapped).assumingMemoryBound(to: VirtualTable.self).pointee
  }

  /// The first property of `Cursor` must be a `sqlite3_vtab_cursor`.
  static func allocate<Cursor>(cursor: Cursor) -> UnsafeMutablePointer<sqlite3_vtab_cursor> {
    let pointer = UnsafeMutablePointer<Cursor>.allocate(capacity: 1)
    pointer.initialize(to: cursor)
    return UnsafeMutableRawPointer(pointer).assumingMemoryBound(to: sqlite3_vtab_cursor.self)
  }
}
