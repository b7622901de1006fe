// Recognizes the records of erased keys, and replaces them with placeholders.
import NIOCore

/// Identifies a record key without containing it.
package struct ErasedKey: Hashable, Sendable {
  /// Stands for all keys. A view erases its earlier changes with it, and no client may.
  package static let everyKey = Array("\0millrace: every key\0".utf8)
  private static let everyKeyHash = everyKey.withUnsafeBytes { KeyHash.xxh64($0) }

  /// The key's XXH64, which selects its shard and is tested against key filters.
  package let hash: UInt64
  package let salt: [UInt8]
  /// The SHA-256 of the salt followed by the key. It confirms a match, because XXH64 collisions can be constructed.
  package let digest: [UInt8]

  package init(_ key: [UInt8], salt: [UInt8]) {
    self.init(
      hash: key.withUnsafeBytes { KeyHash.xxh64($0) }, salt: salt,
      digest: (salt + key).withUnsafeBytes { Digest.sha256($0) })
  }

  package init(hash: UInt64, salt: [UInt8], digest: [UInt8]) {
    self.hash = hash
    self.salt = salt
    self.digest = digest
  }

  package var isEveryKey: Bool {
    hash == Self.everyKeyHash && self == ErasedKey(Self.everyKey, salt: salt)
  }

  package func matches(_ key: UnsafeRawBufferPointer) -> Bool {
    self == ErasedKey(Array(key), salt: salt)
  }
}

/// The unfinished erasures of one shard.
package struct ErasureMask: Equatable, Sendable {
  package struct Entry: Hashable, Sendable {
    package let key: ErasedKey
    /// The shard's tail when the key was erased. Later records of the key are kept.
    package let end: Offset
    /// Whether the records that delete the key stay visible, because a reader has not received one of them yet.
    package let keepsDeletes: Bool

    package init(key: ErasedKey, end: Offset, keepsDeletes: Bool = false) {
      self.key = key
      self.end = end
      self.keepsDeletes = keepsDeletes
    }
  }

  /// Rises with every erasure of the stream.
  package let generation: UInt64
  /// No record at or after this offset matches.
  package let end: Offset
  /// The XXH64 of each key, in ascending order. Nil if any key can match.
  package let keyHashes: [UInt64]?
  /// The offsets before which all records match, and before which all but deletes do.
  private let everyKeyEnd: Offset
  private let everyRowEnd: Offset
  private let entriesByHash: [UInt64: [Entry]]

  package init(generation: UInt64, entries: [Entry]) {
    self.generation = generation
    end = entries.map(\.end).max() ?? .zero
    entriesByHash = Dictionary(grouping: entries, by: \.key.hash)
    let wildcards = entries.filter(\.key.isEveryKey)
    everyKeyEnd = wildcards.filter { !$0.keepsDeletes }.map(\.end).max() ?? .zero
    everyRowEnd = wildcards.map(\.end).max() ?? .zero
    keyHashes = wildcards.isEmpty ? entriesByHash.keys.sorted() : nil
  }

  package func matches(_ record: RecordView) -> Bool {
    guard record.offset < end, let key = record.key else { return false }
    if record.offset < everyKeyEnd || record.offset < everyRowEnd && !record.deletesKey {
      return true
    }
    guard let entries = entriesByHash[KeyHash.xxh64(key)] else { return false }
    return entries.contains {
      record.offset < $0.end && $0.key.matches(key) && !($0.keepsDeletes && record.deletesKey)
    }
  }

  /// Returns a copy of `chunk` with placeholders for the matching records, or nil if none matches. Every buffer and
  /// frame keeps its length. A placeholder never matches.
  package func apply(to chunk: FrameChunk) -> FrameChunk? {
    guard chunk.start < end else { return nil }
    let changed = chunk.buffers.map(apply(toFrames:))
    guard changed.contains(where: { $0 != nil }) else { return nil }
    return chunk.replacingBuffers(with: zip(changed, chunk.buffers).map { $0 ?? $1 })
  }

  /// Like `apply(to:)` for a chunk.
  package func apply(to frame: Frame) -> Frame? {
    apply(toFrames: frame.bytes).map(Frame.init(unchecked:))
  }

  /// Like `apply(to:)`, for complete and validated frames of this shard. They may include control frames.
  package func apply(toFrames buffer: ByteBuffer) -> ByteBuffer? {
    var copy: ByteBuffer?
    buffer.withUnsafeReadableBytes { raw in
      var position = 0
      while position < raw.count {
        let frame = UnsafeRawBufferPointer(rebasing: raw[position...])
        let header = FrameHeader(validated: frame)
        defer { position += header.frameBytes }
        guard header.baseOffset < end, !header.flags.contains(.plain) else { continue }
        var offsets: [Offset] = []
        _ = header.forEachRecord(in: frame, from: header.baseOffset) { record in
          if matches(record) { offsets.append(record.offset) }
          return true
        }
        guard !offsets.isEmpty else { continue }
        if copy == nil { copy = ByteBuffer(bytes: raw) }
        copy?.withUnsafeMutableReadableBytes {
          header.erase(offsets[...], in: UnsafeMutableRawBufferPointer(rebasing: $0[position...]))
        }
      }
    }
    return copy
  }
}
