// Encodes the rejected records of one append as dead letters.
import GatewayCore
import NIOCore
import Wire

/// The rejected records of one append.
struct DeadLetters: Sendable {
  let stream: String
  var frames: [FrameDraft] = []
  var count = 0
  /// The reason for the first one.
  var firstProblem: Problem?
}

/// The frames depend only on the request and the limits, so a retry builds the same frames with the same keys.
struct DeadLetterFrames {
  /// An upper bound on the headers of a dead letter without its envelope, and on the overhead of a frame.
  private static let headerBytesMax = 1024
  private static let errorBytesMax = 512
  /// A longer key is omitted, because it may be the reason that the record is too large.
  private static let keyBytesMax = 1024

  /// The number of rejected records. An oversized one takes several dead letters.
  private(set) var count = 0
  private(set) var byteCount = 0
  private var firstProblem: Problem?
  private let source: String
  private let extras: FrameExtras
  private let valueBytesMax: Int
  private let frameBytesMax: Int
  private var frames: [FrameDraft] = []
  private var builder: FrameBuilder?
  /// The key of the record that is being added.
  private var key: [UInt8]?

  /// - Parameter extras: The deduplication metadata of the request.
  init(source: String, _ extras: FrameExtras, _ limits: RequestLimits, frameBytesMax: Int) {
    self.source = source
    self.extras = extras
    self.frameBytesMax = min(frameBytesMax, 4 << 20)
    let recordBytesMax = min(limits.recordBytesMax, self.frameBytesMax - Self.headerBytesMax)
    valueBytesMax = max(recordBytesMax - Self.headerBytesMax, Self.headerBytesMax)
  }

  /// Adds a rejected value. One that exceeds the record size limit is cut into parts, never truncated.
  /// - Parameter isJSON: Whether `value` is valid JSON without line breaks.
  /// - Parameter key: The record's key, if it is known, so that an erasure finds the dead letter.
  /// - Parameter own: The headers that the record would have had.
  mutating func add(
    _ value: UnsafeRawBufferPointer, _ problem: Problem, at place: AppendBody.Location,
    isJSON: Bool, key: [UInt8]?, envelope: ByteBuffer? = nil,
    keeping own: [(name: String, value: String)] = []
  ) {
    self.key = key.flatMap { $0.count <= Self.keyBytesMax ? $0 : nil }
    count += 1
    if count == 1 { firstProblem = problem }
    // Headers are also sent as HTTP headers, so only printable ASCII is kept.
    let error = problem.detail.utf8.prefix(Self.errorBytesMax).map {
      (32..<127).contains($0) ? $0 : UInt8(ascii: "?")
    }
    var headers = [
      ("millrace-stream", source), ("millrace-reason", problem.codeName),
      ("millrace-error", String(decoding: error, as: UTF8.self)),
    ]
    switch place {
    case .onlyRecord: break
    case .line(let number): headers.append(("millrace-line", String(number)))
    case .record(let index): headers.append(("millrace-index", String(index)))
    }
    guard let envelope else {
      let ownBytes = own.reduce(0) { $0 + $1.name.utf8.count + $1.value.utf8.count }
      headers = own.filter { header in !headers.contains { $0.0 == header.name } } + headers
      let bytesMax = max(valueBytesMax - ownBytes, Self.headerBytesMax)
      return add(value, headers, isJSON: isJSON, bytesMax: bytesMax)
    }
    guard envelope.readableBytes > valueBytesMax / 2 else {
      headers.append((SplitDocument.envelopeHeader, String(buffer: envelope)))
      return add(value, headers, isJSON: isJSON, bytesMax: valueBytesMax - envelope.readableBytes)
    }
    // The envelope is too large for a header, so it becomes part of the value.
    var whole = ByteBuffer(string: "{\"envelope\":")
    whole.writeImmutableBuffer(envelope)
    whole.writeStaticString(",\"value\":")
    whole.writeBytes(value)
    whole.writeStaticString("}")
    whole.withUnsafeReadableBytes { add($0, headers, isJSON: true, bytesMax: valueBytesMax) }
  }

  private mutating func add(
    _ value: UnsafeRawBufferPointer, _ headers: [(String, String)], isJSON: Bool, bytesMax: Int
  ) {
    let bytesMax = max(bytesMax - (key?.count ?? 0), min(bytesMax, Self.headerBytesMax))
    let isText = isJSON || String(validating: value, as: UTF8.self) != nil
    let type = isText ? UploadOptions.textType : AppendBody.unknownType
    guard value.count > bytesMax else { return write(value, type: isJSON ? nil : type, headers) }
    var (parts, start) = ([UnsafeRawBufferPointer](), 0)
    while start < value.count {
      var end = min(start + bytesMax, value.count)
      // Do not cut a character in two.
      while isText, end < value.count, value[end] & 0xC0 == 0x80 { end -= 1 }
      parts.append(UnsafeRawBufferPointer(rebasing: value[start..<end]))
      start = end
    }
    for (index, part) in parts.enumerated() {
      let numbers = [("millrace-part", "\(index + 1)"), ("millrace-parts", "\(parts.count)")]
      write(part, type: type, headers + numbers)
    }
  }

  private mutating func write(
    _ value: UnsafeRawBufferPointer, type: String?, _ headers: [(String, String)]
  ) {
    let key = key
    let bytes = headers.reduce(value.count + (key?.count ?? 0) + 32) {
      $0 + $1.0.utf8.count + $1.1.utf8.count + 4
    }
    if let used = builder?.byteCount, used + bytes + Self.headerBytesMax > frameBytesMax {
      finishFrame()
    }
    if builder == nil {
      let role = "dead letters of \(source) in frames of \(frameBytesMax), frame \(frames.count)"
      builder = FrameBuilder(extras: extras.derived(for: role), valuesBytesHint: value.count)
    }
    var text = type ?? ""
    text.withUTF8 { text in
      var attributes = RecordAttributes()
      if type != nil { attributes.contentType = UnsafeRawBufferPointer(text) }
      (key ?? []).withUnsafeBytes { keyBytes in
        if key != nil { attributes.key = keyBytes }
        builder!.append(value, attributes, adding: headers)
      }
    }
    byteCount += bytes
  }

  private mutating func finishFrame() {
    guard var last = builder.take() else { return }
    frames.append(last.finish())
  }

  mutating func finish(for stream: String) -> DeadLetters {
    finishFrame()
    return DeadLetters(stream: stream, frames: frames, count: count, firstProblem: firstProblem)
  }
}
