// Makes the names of a result unique, so that no value is lost when a row becomes an object.

/// Names are compared as bytes, like the names of JSON members.
package struct UniqueNames {
  /// The latest suffix that was tried for each name that is in use.
  private var suffixes: [[UInt8]: Int] = [:]

  package init(taken: [[UInt8]] = []) { for name in taken { suffixes[name] = 0 } }

  var isEmpty: Bool { suffixes.isEmpty }

  /// Returns `name`, with a suffix such as `:1` if it is already taken.
  package mutating func claim(_ name: [UInt8]) -> [UInt8] {
    var candidate = name
    while suffixes[candidate] != nil {
      let suffix = suffixes[name, default: 0] + 1
      suffixes[name] = suffix
      candidate = name + ":\(suffix)".utf8
    }
    suffixes[candidate] = 0
    return candidate
  }
}
