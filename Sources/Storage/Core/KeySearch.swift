// The argument and result of a search for a record key.
import Wire

/// The hash of a record key, for lookups in key filters.
public struct KeyDigest: Sendable, Equatable {
  package let hash: UInt64
  public init(_ key: UnsafeRawBufferPointer) { hash = KeyHash.xxh64(key) }
  public init(_ key: [UInt8]) { self = key.withUnsafeBytes { KeyDigest($0) } }
  package init(hash: UInt64) { self.hash = hash }
}

/// A range of offsets that may contain records with a given key.
public struct KeyRun: Sendable, Equatable {
  /// No record between the start of the search and this range has the key. If it is empty, search again from there.
  public var offsets: Range<Offset>
  /// The size of the frames in the range, or `.max` if it is unknown.
  public var bytes: Int
  /// The cost of the search, as the number of frame bytes that would take as long to read.
  public var scannedBytes: Int
  public init(offsets: Range<Offset>, bytes: Int = .max, scannedBytes: Int = 0) {
    self.offsets = offsets
    self.bytes = bytes
    self.scannedBytes = scannedBytes
  }
}
