// Fuzzes the frame and cursor decoders, with both invalid and valid checksums.
import NIOCore

@testable import Wire

/// The first byte selects a mode: 0 keeps the checksums, 1 repairs them, and 2 also reads two concatenated frames.
func fuzzFrame(_ bytes: UnsafeRawBufferPointer) {
  guard let mode = bytes.first else { return }
  var frame = Array(bytes.dropFirst())
  if mode % 4 != 0 { forgeChecksums(&frame) }
  let buffer = ByteBuffer(bytes: frame)
  frame.withUnsafeBytes { readFrame($0) }
  if let valid = try? Frame(checking: buffer) {
    check(valid.byteCount == frame.count, "a whole frame is all the bytes")
    _ = valid.extras
    if valid.kind == .records { _ = read(FrameChunk([valid])) }
    checkCopy(of: valid)
  }
  var chunk = FrameChunk(emptyAt: .zero)
  // In the doubled input, the second frame has the wrong offset or is truncated.
  for run in mode % 4 == 2 ? [buffer, ByteBuffer(bytes: frame + frame)] : [buffer] {
    if let taken = try? chunk.append(checking: run) {
      check(taken <= run.readableBytes, "consumed more bytes than the input has")
    }
    check(read(chunk) == chunk.end.rawValue - chunk.start.rawValue, "a chunk holds its offsets")
  }
}

/// Checks that copying the records with other producer metadata yields a valid frame.
private func checkCopy(of frame: Frame) {
  guard frame.kind == .records, !frame.flags.contains(.idempotency) else { return }
  let stamp = ProducerStamp(id: "copy", epoch: 1, sequence: 2)
  let copy = FrameDraft(copying: frame.bytes, producer: stamp, annex: frame.annex).seal(
    shard: frame.shard, baseOffset: frame.baseOffset, epoch: frame.epoch,
    timestamp: frame.timestamp)
  check((try? Frame(checking: copy.bytes)) != nil, "a copy is a frame")
  check(copy.annex == frame.annex && copy.extras.producer == stamp, "a copy has what was given")
}

private func readFrame(_ bytes: UnsafeRawBufferPointer) {
  guard let header = try? FrameHeader(checking: bytes) else { return }
  _ = header.extras(in: bytes)
  check(header.valuesStart <= header.metaStart && header.metaStart <= header.frameBytes, "sizes")
  guard (try? header.checkPayload(bytes)) != nil else { return }
  guard header.kind == .records else { return check(header.count == 0, "control is no record") }
  let annex = header.annex(in: bytes)
  check((annex != nil) == header.flags.contains(.annex), "flags say whether there is an annex")
  _ = annex.map { Array($0) }
  var values = 0
  let isComplete = header.forEachRecord(in: bytes, from: header.baseOffset) { record in
    values += record.value.count + 1
    record.forEachHeader { name, value in _ = (Array(name), Array(value)) }
    return true
  }
  check(isComplete && values <= header.valuesBytes, "records stay within the values")
  check(
    (values < header.valuesBytes) == header.flags.contains(.placeholders),
    "records fill the values, except for those of placeholders")
}

private func read(_ chunk: FrameChunk) -> UInt64 {
  var count = UInt64(chunk.erasedOffsets(in: chunk.start..<chunk.end).count)
  chunk.forEachRecord(from: chunk.start) { record in
    _ = (Array(record.value), record.key.map { Array($0) }, record.contentType.map { Array($0) })
    count += 1
    return true
  }
  return count
}

/// The header CRC at byte 8 covers byte 12 to the end of the extras. The payload CRC at byte 12 covers the remainder.
/// See docs/dev/formats.md.
func forgeChecksums(_ frame: inout [UInt8]) {
  guard frame.count >= 72 else { return }
  func number(_ offset: Int, _ count: Int) -> Int {
    (0..<count).reduce(0) { $0 | Int(frame[offset + $1]) << (8 * $1) }
  }
  func put(_ value: UInt32, _ offset: Int) {
    for index in 0..<4 { frame[offset + index] = UInt8(truncatingIfNeeded: value >> (8 * index)) }
  }
  func checksum(_ range: Range<Int>) -> UInt32 {
    frame.withUnsafeBytes { CRC32C.checksum(UnsafeRawBufferPointer(rebasing: $0[range])) }
  }
  let length = min(max(number(4, 4), 72), frame.count)
  let valuesStart = min(72 + number(56, 2), length)
  put(checksum(valuesStart..<length), 12)
  put(checksum(12..<valuesStart), 8)
}

/// Decodes the input as cursor text, and as a cursor body with a valid checksum.
func fuzzCursor(_ bytes: UnsafeRawBufferPointer) {
  roundTrip(String(decoding: bytes, as: UTF8.self))
  var body = ByteBuffer(bytes: bytes)
  body.writeInteger(CRC32C.checksum(bytes), endianness: .little)
  roundTrip(body.withUnsafeReadableBytes { Base64.encode($0, .url) })
}

private func roundTrip(_ text: String) {
  guard let cursor = try? Cursor(decoding: text) else { return }
  check(!cursor.positions.isEmpty, "a cursor has a position")
  check(cursor.encoded() == text, "a cursor has one encoding")
}
