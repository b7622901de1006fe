// Fuzzes the objects of tiered streams: their names, directories, blocks and key filters.
import CZstd
import NIOCore
import Wire

@testable import StorageCore
@testable import StorageTiering

/// Assembles an object with valid checksums, so that mutations reach the parsers behind them.
///
/// The byte `|` separates the parts of the input: the name, the directory as text, one frame for each block, and the
/// key filters. See docs/dev/formats.md for their contents.
func fuzzObject(_ bytes: UnsafeRawBufferPointer) {
  let parts = bytes.split(separator: UInt8(ascii: "|"), omittingEmptySubsequences: false)
    .map { Array($0) }
  guard var object = TierObject(name: String(decoding: parts[0], as: UTF8.self)) else { return }
  check(TierObject(name: object.name) == object, "a name round-trips")
  guard parts.count >= 3 else { return }
  let filters = repairedFilters(parts[parts.count - 1])
  let run = ColdReader.firstRun(of: [0], in: filters, within: object.base..<object.end).offsets
  check(object.base <= run.lowerBound && run.upperBound <= object.end, "a run is within the object")

  let extents = parts.dropFirst(2).dropLast().map(compressedFrame) + [skippable(filters)]
  let trailer = encodedDirectory(parts[1], extents: extents[...])
  var body = ByteBuffer()
  for part in extents + [trailer] { body.writeImmutableBuffer(part) }
  (object.storedBytes, object.directoryBytes) = (body.readableBytes, trailer.readableBytes)
  guard let directory = try? ObjectFormat.directory(ofWhole: object, body) else { return }
  check(
    directory.blocks.reduce(0) { $0 + $1.bytes } <= body.readableBytes << 15,
    "the blocks need no more memory than zstd can fill")
  guard let frames = decoded(object, body) else { return }
  check(frames.start <= object.base && frames.end == object.end, "the frames match the name")
  checkRoundTrip(of: frames, in: object, seed: KeyHash.xxh64(bytes))
}

private func decoded(_ object: TierObject, _ body: ByteBuffer) -> FrameChunk? {
  var frames = FrameChunk(emptyAt: .zero)
  do { try ObjectFormat.decode(object, body) { frames.append($0) } } catch { return nil }
  return frames
}

/// Writes the frames to a new object, as a merge does.
private func checkRoundTrip(of frames: FrameChunk, in source: TierObject, seed: UInt64) {
  var random = Random(seed: seed)
  let writer = ObjectWriter(source, blockBytes: 1 + random.below(2 * frames.byteCount))
  frames.forEachFrame(writer.add)
  let (object, body) = writer.finish()
  check(
    decoded(object, body)?.buffers.flatMap(\.readableBytesView)
      == frames.buffers.flatMap(\.readableBytesView), "frames round-trip")

  let extent = try! ObjectFormat.directory(ofWhole: object, body).filters
  var filters = try! ObjectFormat.slice(extent, of: object, in: body, at: 0)
  filters.moveReaderIndex(forwardBy: ObjectFormat.skippableHeaderBytes)
  frames.forEachRecord(from: object.base) { record in
    guard let key = record.key else { return true }
    let run = ColdReader.firstRun(
      of: [KeyDigest(key).hash], in: filters, within: record.offset..<object.end)
    check(run.offsets.contains(record.offset), "the filters contain every key")
    return true
  }

  var corrupt = Array(buffer: body)
  corrupt[random.below(corrupt.count)] ^= 1 << UInt8(random.below(8))
  check(decoded(object, ByteBuffer(bytes: corrupt)) == nil, "a flipped bit is detected")
}

/// Encodes each number as a varint, and each `#` as the size and checksum of the next extent. Other words are copied.
private func encodedDirectory(_ text: [UInt8], extents: ArraySlice<ByteBuffer>) -> ByteBuffer {
  var (contents, extents) = (ByteBuffer(), extents)
  for word in text.split(separator: UInt8(ascii: " ")) {
    if let number = UInt64(String(decoding: word, as: UTF8.self)) {
      Varint.write(number, into: &contents)
    } else if word == [UInt8(ascii: "#")], let extent = extents.popFirst() {
      Varint.write(UInt64(extent.readableBytes), into: &contents)
      Varint.write(UInt64(ObjectFormat.checksum(extent)), into: &contents)
    } else {
      contents.writeBytes(word)
    }
  }
  var directory = skippable(contents, followedBy: 4)
  directory.writeInteger(ObjectFormat.checksum(directory), endianness: .little)
  return directory
}

private func skippable(_ contents: ByteBuffer, followedBy trailerBytes: Int = 0) -> ByteBuffer {
  var frame = ByteBuffer(integer: ObjectFormat.skippableMagic, endianness: .little)
  frame.writeInteger(UInt32(contents.readableBytes + trailerBytes), endianness: .little)
  frame.writeImmutableBuffer(contents)
  return frame
}

/// A part that starts with zstd's magic number is left as it is, so that decompression can fail too.
private func compressedFrame(_ part: [UInt8]) -> ByteBuffer {
  guard !part.starts(with: [0x28, 0xb5, 0x2f, 0xfd]) else { return ByteBuffer(bytes: part) }
  var (frame, block) = (part, ByteBuffer())
  forgeChecksums(&frame)
  block.writeWithUnsafeMutableBytes(minimumWritableBytes: ZSTD_compressBound(frame.count)) {
    ZSTD_compress($0.baseAddress, $0.count, frame, frame.count, 1)
  }
  return block
}

/// A filter block starts with the checksum of its other bytes, and then the size of its Bloom filter.
private func repairedFilters(_ part: [UInt8]) -> ByteBuffer {
  var (filters, start) = (ByteBuffer(bytes: part), 0)
  while let size = filters.getInteger(at: start + 4, endianness: .little, as: UInt32.self),
    case let end = start + KeyFilter.headerBytes + Int(size), end <= part.count
  {
    let checksum = part[(start + 4)..<end].withUnsafeBytes {
      CRC32C.checksum($0, continuing: 0x4d52_4b46)
    }
    filters.setInteger(checksum, at: start, endianness: .little)
    start = end
  }
  return filters
}
