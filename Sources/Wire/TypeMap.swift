// Lets an object hold state whose types belong to higher modules.

import Synchronization

/// At most one value of each type, created on first use. Any thread may use it.
package final class TypeMap: Sendable {
  private let values = Mutex<[ObjectIdentifier: any AnyObject & Sendable]>([:])

  package init() {}

  /// Returns the value of this type. `make` runs under a lock, and must not use this map.
  package func value<Value: AnyObject & Sendable>(_ make: () -> Value) -> Value {
    values.withLock { values in
      if let known = values[ObjectIdentifier(Value.self)] {
        return unsafeDowncast(known, to: Value.self)
      }
      let value = make()
      values[ObjectIdentifier(Value.self)] = value
      return value
    }
  }
}
