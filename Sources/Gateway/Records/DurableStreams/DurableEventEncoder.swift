// Encodes the `data` and `control` events of the Durable Streams protocol.
import EngineCore
import NIOCore
import Wire

/// Encoders of one tail are interchangeable if they are equal, so that their readers can share buffers.
package struct DurableEventEncoder: Hashable, Sendable {
  /// Follows the offset in the ID of the last event.
  private static let endSuffix = "-closed"

  let mode: DurableMode
  private let stream: Stream
  /// The suffix that binds each event ID to the reader's ticket.
  private let mark: String?
  private let clock: any TimeSource
  /// Keeps each cursor above the one in the reader's request.
  private let cursorMin: Int
  /// Whether the output is for several readers.
  private var isShared = false

  init(_ stream: Stream, mark: String?, clock: any TimeSource, cursorMin: Int) {
    mode = stream.durableMode
    self.stream = stream
    self.mark = mark
    self.clock = clock
    self.cursorMin = cursorMin
  }

  /// The encoder for buffers that several readers receive.
  var forBroadcast: DurableEventEncoder {
    var encoder = self
    encoder.isShared = true
    return encoder
  }

  package static func == (left: Self, right: Self) -> Bool {
    left.mode == right.mode && left.cursorMin == right.cursorMin
  }
  package func hash(into hasher: inout Hasher) { hasher.combine(mode) }

  /// Returns the offset at which to resume after the event with this ID, or nil if that event ended the stream.
  static func offset(inEventID id: String) -> String? {
    let offset = id.prefix { $0 != "." }
    return offset.hasSuffix(endSuffix) ? nil : String(offset)
  }

  /// Writes a `data` event and its `control` event.
  /// - Parameter values: The records before `end`, as `DurableMode.write` wrote them.
  /// - Returns: True if the events report the end of the stream, so that nothing may follow. A shared encoder leaves
  ///   that to each reader.
  func write(
    _ values: ByteBuffer, endingAt end: Offset, _ boundary: inout TextBoundary,
    into buffer: inout ByteBuffer
  ) -> Bool {
    let isClosed = !isShared && stream.shards.areExhausted(at: [end])
    switch mode {
    case .json:
      buffer.writeStaticString("event: data\ndata:[")
      buffer.writeImmutableBuffer(values)
      buffer.writeStaticString("]\n")
      writeID(end, isClosed: false, into: &buffer)
    case .binary:
      buffer.writeStaticString("event: data\ndata:")
      values.withUnsafeReadableBytes { Base64.encode($0, into: &buffer) }
      buffer.writeStaticString("\n")
      writeID(end, isClosed: false, into: &buffer)
    case .text: write(boundary.text(of: values, isLast: isClosed), endingAt: end, into: &buffer)
    }
    writeControl(
      at: end, isUpToDate: end >= stream.shards[0].tail, isClosed: isClosed, into: &buffer)
    return isClosed
  }

  /// Reports that only erased records precede `end`. The client may be waiting for `upToDate`.
  func writeProgress(to end: Offset, into buffer: inout ByteBuffer) {
    writeControl(at: end, isUpToDate: end >= stream.shards[0].tail, isClosed: false, into: &buffer)
  }

  /// Reports the end of a closed stream, after U+FFFD if its last character is incomplete.
  func writeEnd(at end: Offset, _ boundary: TextBoundary, into buffer: inout ByteBuffer) {
    if boundary.incompleteCount > 0 { write("\u{fffd}", endingAt: end, into: &buffer) }
    writeControl(at: end, isUpToDate: true, isClosed: true, into: &buffer)
  }

  private func write(_ text: consuming String, endingAt end: Offset, into buffer: inout ByteBuffer)
  {
    guard !text.isEmpty else { return }
    buffer.writeStaticString("event: data\n")
    text.withUTF8 { Self.writeLines(UnsafeRawBufferPointer($0), into: &buffer) }
    writeID(end, isClosed: false, into: &buffer)
  }

  func writeControl(
    at offset: Offset, isUpToDate: Bool, isClosed: Bool, into buffer: inout ByteBuffer
  ) {
    var control: JSONObject = ["streamNextOffset": .string(stream.durableOffset(offset))]
    if !isClosed {
      control["streamCursor"] = "\(max(cursorMin, DurableCursor.current(at: clock.now)))"
    }
    if isUpToDate || isClosed { control["upToDate"] = true }
    if isClosed { control["streamClosed"] = true }
    buffer.writeStaticString("event: control\ndata:")
    JSONValue.object(control).write(into: &buffer)
    buffer.writeStaticString("\n")
    writeID(offset, isClosed: isClosed, into: &buffer)
  }

  /// Ends the event.
  private func writeID(_ offset: Offset, isClosed: Bool, into buffer: inout ByteBuffer) {
    buffer.writeStaticString("id: ")
    buffer.writeString(stream.durableOffset(offset))
    if isClosed { buffer.writeString(Self.endSuffix) }
    if let mark { buffer.writeString(".\(mark)") }
    buffer.writeStaticString("\n\n")
  }

  /// Writes one `data` field per line. CR, LF and CRLF all end a line, as they do for the client's parser.
  private static func writeLines(_ text: UnsafeRawBufferPointer, into buffer: inout ByteBuffer) {
    let (carriageReturn, lineFeed) = (UInt8(ascii: "\r"), UInt8(ascii: "\n"))
    var start = 0
    while start <= text.count {
      let end = text[start...].firstIndex { $0 == carriageReturn || $0 == lineFeed } ?? text.count
      let line = UnsafeRawBufferPointer(rebasing: text[start..<end])
      // The parser removes one space after the colon.
      buffer.writeStaticString(line.first == UInt8(ascii: " ") ? "data: " : "data:")
      buffer.writeBytes(line)
      buffer.writeInteger(lineFeed)
      start = end + (text[end...].starts(with: [carriageReturn, lineFeed]) ? 2 : 1)
    }
  }
}
