// Distinct types for shard IDs, offsets, epochs and timestamps, so that they cannot be confused.

/// The permanent ID of a shard. The catalog never reuses one, even after its stream is deleted.
public struct ShardID: Hashable, Comparable, Sendable, CustomStringConvertible {
  public let rawValue: UInt64
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
  public static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
  public var description: String { String(rawValue) }
}

/// The position of a record in its shard. Offsets start at 0 and have no gaps.
public struct Offset: Hashable, Comparable, Sendable, CustomStringConvertible {
  public var rawValue: UInt64
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
  public static let zero = Offset(0)
  public static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
  public static func + (left: Self, count: Int) -> Self { Offset(left.rawValue + UInt64(count)) }
  public static func += (left: inout Self, count: Int) { left.rawValue += UInt64(count) }
  /// Returns the number of records from `earlier` to this offset. Traps if `earlier` is greater.
  public func distance(from earlier: Offset) -> Int { Int(rawValue - earlier.rawValue) }
  public var description: String { String(rawValue) }
}

/// The fencing token of a shard's owner. Only the owner with the highest epoch may write.
public struct Epoch: Hashable, Comparable, Sendable, CustomStringConvertible {
  public let rawValue: UInt64
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
  public static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
  public var description: String { String(rawValue) }
}

/// Milliseconds since 1970-01-01T00:00:00Z.
public struct Timestamp: Hashable, Comparable, Sendable {
  public var milliseconds: Int64
  public init(milliseconds: Int64) { self.milliseconds = milliseconds }
  public static func < (left: Self, right: Self) -> Bool { left.milliseconds < right.milliseconds }
}
