// The seeded random number generator that all code uses, so that a simulation can be reproduced.

/// SplitMix64 (Steele, Lea and Flood, OOPSLA 2014). Use `SecretBytes` for secrets.
public struct Random: RandomNumberGenerator, Sendable {
  private var state: UInt64
  public init(seed: UInt64) { state = seed }

  public mutating func next() -> UInt64 {
    state &+= 0x9e37_79b9_7f4a_7c15
    return Self.mixed(state)
  }

  /// The SplitMix64 finalizer, for hashing integers. Each input bit affects about half of the output bits.
  public static func mixed(_ value: UInt64) -> UInt64 {
    var mixed = value
    mixed = (mixed ^ (mixed >> 30)) &* 0xbf58_476d_1ce4_e5b9
    mixed = (mixed ^ (mixed >> 27)) &* 0x94d0_49bb_1331_11eb
    return mixed ^ (mixed >> 31)
  }

  /// Returns a number in `0..<bound`.
  public mutating func below(_ bound: Int) -> Int { Int(next(upperBound: UInt64(bound))) }
  /// Returns true with probability 1/`n`.
  public mutating func oneIn(_ n: Int) -> Bool { below(n) == 0 }
}
