// Stores a large position as its difference from an earlier one, so that a small commit stays small.
import NIOCore
import Wire

/// Replaces one range of a base, which is the latest complete position that the journal has without records.
struct PositionPatch: Equatable {
  private let baseHash: UInt64
  private let prefixBytes: Int
  private let suffixBytes: Int
  /// The bytes between the prefix and the suffix. They can divide a character, so they are stored in Base64.
  let middle: [UInt8]

  init(from base: ByteBuffer, baseHash: UInt64, to position: ByteBuffer) {
    self.baseHash = baseHash
    (prefixBytes, suffixBytes, middle) = base.withUnsafeReadableBytes { old in
      position.withUnsafeReadableBytes { new in
        let shared = min(old.count, new.count)
        var (prefix, suffix) = (0, 0)
        while prefix < shared, old[prefix] == new[prefix] { prefix += 1 }
        while prefix + suffix < shared, old[old.count - suffix - 1] == new[new.count - suffix - 1] {
          suffix += 1
        }
        return (prefix, suffix, Array(new[prefix..<(new.count - suffix)]))
      }
    }
  }

  /// Returns nil if the patch belongs to another base.
  func applied(to base: ByteBuffer) -> ByteBuffer? {
    base.withUnsafeReadableBytes { old in
      guard KeyHash.xxh64(old) == baseHash, prefixBytes <= old.count - suffixBytes else {
        return nil
      }
      return ByteBuffer(bytes: Array(old.prefix(prefixBytes)) + middle + old.suffix(suffixBytes))
    }
  }

  /// `HASH,PREFIX,SUFFIX,MIDDLE`
  var text: String {
    "\(baseHash),\(prefixBytes),\(suffixBytes)," + middle.withUnsafeBytes { Base64.encode($0) }
  }

  init?(_ text: String) {
    let parts = text.split(separator: ",", omittingEmptySubsequences: false)
    guard parts.count == 4, let hash = UInt64(parts[0]), let prefix = UInt32(parts[1]),
      let suffix = UInt32(parts[2]), let middle = Base64.decode(String(parts[3]))
    else { return nil }
    (baseHash, prefixBytes, suffixBytes, self.middle) = (hash, Int(prefix), Int(suffix), middle)
  }
}

/// Decides which of a run's checkpoints are patches. Performs no I/O.
///
/// Invariant: a patch refers only to a base that is durable, and that the journal keeps until a later complete position
/// is durable there.
struct PositionBase {
  private static let positionBytesMin = 4 << 10
  /// Every later commit would repeat a larger difference.
  private static let lastingBytesMax = 1 << 10
  /// These two bound the part of the journal that the base keeps from being trimmed.
  private static let checkpointsMax = 1000
  private static let groupBytesMax = 16 << 20

  private var base: (position: ByteBuffer, hash: UInt64)?
  private var checkpoints = 0
  private var groupBytes = 0

  var isEmpty: Bool { base == nil }

  /// Replaces the position of a commit with a patch if that is much smaller.
  func shorten(_ checkpoint: inout RunCheckpoint, toBytes bytesMax: Int = .max) {
    guard let base, let position = checkpoint.position else { return }
    let patch = PositionPatch(from: base.position, baseHash: base.hash, to: position)
    guard patch.middle.count <= min(bytesMax, position.readableBytes / 2) else { return }
    (checkpoint.position, checkpoint.patch) = (nil, patch)
  }

  /// Call this before the group's checkpoint is shortened.
  mutating func beginGroup(bytes: Int) {
    groupBytes += bytes
    if groupBytes > Self.groupBytesMax { base = nil }
  }

  mutating func addToGroup(_ checkpoint: RunCheckpoint) {
    groupBytes += checkpoint.position?.readableBytes ?? checkpoint.patch?.middle.count ?? 0
  }

  /// Shortens a checkpoint without records, or gives up the base that it will replace. It stays complete after a
  /// group, so that the group's records can be trimmed.
  mutating func beginCheckpoint(_ checkpoint: inout RunCheckpoint) {
    checkpoints += 1
    if groupBytes == 0, checkpoints < Self.checkpointsMax {
      shorten(&checkpoint, toBytes: Self.lastingBytesMax)
    }
    if checkpoint.patch == nil { self = PositionBase() }
  }

  /// Takes the position of a complete checkpoint that has become durable, unless it is small.
  mutating func adopt(_ position: ByteBuffer?) {
    guard let position, position.readableBytes >= Self.positionBytesMin else { return }
    base = (position, position.withUnsafeReadableBytes { KeyHash.xxh64($0) })
  }
}
