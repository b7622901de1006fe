// The name of a cluster node.

/// The name that the operator gave a node, which is also its name in the member list.
public struct NodeID: Hashable, Comparable, Sendable, CustomStringConvertible {
  public let text: String
  public init(_ text: String) { self.text = text }
  public static func < (left: Self, right: Self) -> Bool { left.text < right.text }
  public var description: String { text }
}
