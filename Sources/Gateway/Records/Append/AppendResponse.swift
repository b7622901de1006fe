// Encodes the response to a successful append.
import HTTPTransport
import NIOCore
import Wire

/// `{"appended":2,"duplicate":false,"ranges":[{"shard":0,"start":"1044","end":"1046"}]}`.
/// This is the most frequent response, so it is written directly into a buffer.
enum AppendResponse {
  /// An upper bound on the size: the fixed text, plus 31 characters and three numbers for each range.
  private static func bytesMax(ranges: Int) -> Int { 80 + ranges * (31 + 3 * 20) }

  /// Sorts the ranges, and joins those that are consecutive or overlap.
  static func merged(
    _ ranges: [(shard: Int, offsets: Range<Offset>)]
  ) -> [(shard: Int, offsets: Range<Offset>)] {
    var merged: [(shard: Int, offsets: Range<Offset>)] = []
    let sorted = ranges.sorted {
      ($0.shard, $0.offsets.lowerBound) < ($1.shard, $1.offsets.lowerBound)
    }
    for next in sorted {
      if let last = merged.last, last.shard == next.shard,
        next.offsets.lowerBound <= last.offsets.upperBound
      {
        merged[merged.count - 1].offsets = last.offsets.lowerBound..<next.offsets.upperBound
      } else {
        merged.append(next)
      }
    }
    return merged
  }

  static func text(
    count: Int, isDuplicate: Bool, _ ranges: some Collection<(shard: Int, offsets: Range<Offset>)>,
    repeated: Int? = nil, deadLettered: Int? = nil, opaqueType: String? = nil,
    isClosed: Bool = false, _ allocator: ByteBufferAllocator
  ) -> ByteBuffer {
    var buffer = allocator.buffer(capacity: bytesMax(ranges: ranges.count))
    write(
      count: count, isDuplicate: isDuplicate, ranges, repeated: repeated,
      deadLettered: deadLettered,
      opaqueType: opaqueType, isClosed: isClosed, over: &buffer)
    return buffer
  }

  static func write(
    count: Int, isDuplicate: Bool, _ ranges: some Collection<(shard: Int, offsets: Range<Offset>)>,
    repeated: Int? = nil, deadLettered: Int? = nil, opaqueType: String? = nil, hint: String? = nil,
    isClosed: Bool = false, over buffer: inout ByteBuffer
  ) {
    let capacity = bytesMax(ranges: ranges.count)
    let isComplete =
      opaqueType == nil && repeated == nil && deadLettered == nil && hint == nil && !isClosed
    buffer.clear(minimumCapacity: capacity)
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: capacity) { memory in
      var writer = RawWriter(memory)
      writer.write("{\"appended\":")
      writer.write(decimal: count)
      writer.write(isDuplicate ? ",\"duplicate\":true" : ",\"duplicate\":false")
      writer.write(",\"ranges\":[")
      var isFirst = true
      for (shard, offsets) in ranges {
        writer.write(isFirst ? "{\"shard\":" : ",{\"shard\":")
        isFirst = false
        writer.write(decimal: shard)
        writer.write(",\"start\":\"")
        writer.write(decimal: Int(offsets.lowerBound.rawValue))
        writer.write("\",\"end\":\"")
        writer.write(decimal: Int(offsets.upperBound.rawValue))
        writer.write("\"}")
      }
      writer.write(isComplete ? "]}\n" : "]")
      return writer.count
    }
    if isComplete { return }
    if isClosed { buffer.writeStaticString(",\"closed\":true") }
    if let repeated { buffer.writeString(",\"repeated\":\(repeated)") }
    if let deadLettered { buffer.writeString(",\"dead_lettered\":\(deadLettered)") }
    if let hint {
      buffer.writeStaticString(",\"hint\":")
      JSONText.writeEscapedString(hint, into: &buffer)
    }
    if let opaqueType {
      buffer.writeStaticString(",\"kept_as\":")
      JSONText.writeEscapedString(opaqueType, into: &buffer)
    }
    buffer.writeStaticString("}\n")
  }
}
