// The validated record of a request that appends one JSON value.
import GatewayCore
import NIOCore
import Wire

struct SingleRecord {
  /// A larger record gains little from sharing a frame.
  private static let bytesMax = 16 << 10
  private static let traceHeader: StaticString = "traceparent"

  /// One line of JSON.
  private var value: ByteBuffer
  let key: String?
  private let traceParent: String?
  /// The bytes that count towards the record size limit.
  let byteCount: Int

  /// Returns nil if the record is invalid or large.
  init?(json body: ByteBuffer, key: String?, traceParent: String?, _ limits: RequestLimits) {
    guard body.readableBytes <= min(Self.bytesMax, limits.bodyBytesMax),
      let extent = body.withUnsafeReadableBytes({ try? JSONScanner.extent($0) })
    else { return nil }
    var bytes = extent.range.count + (key?.utf8.count ?? 0)
    if let traceParent, limits.recordHeadersMax > 0, AppendHeaders.isTraceParent(traceParent) {
      self.traceParent = traceParent
      bytes += Self.traceHeader.utf8CodeUnitCount + traceParent.utf8.count
    } else {
      self.traceParent = nil
    }
    guard bytes <= min(Self.bytesMax, limits.recordBytesMax) else { return nil }
    (self.key, byteCount, value) = (key, bytes, body)
    value.moveWriterIndex(to: body.readerIndex + extent.range.upperBound)
    value.moveReaderIndex(forwardBy: extent.range.lowerBound)
    if extent.hasLineBreaks { value = value.withUnsafeReadableBytes { JSONScanner.flattened($0) } }
  }

  func write(to builder: inout FrameBuilder) {
    if key == nil, traceParent == nil {
      return value.withUnsafeReadableBytes { builder.appendPlain($0) }
    }
    withValueAndKey { value, key in
      var attributes = RecordAttributes()
      attributes.key = key
      guard var traceParent else { return builder.append(value, attributes) }
      traceParent.withUTF8 { trace in
        let name = UnsafeRawBufferPointer(
          start: Self.traceHeader.utf8Start, count: Self.traceHeader.utf8CodeUnitCount)
        attributes.headers = [(name, UnsafeRawBufferPointer(trace))]
        builder.append(value, attributes)
      }
    }
  }

  /// Returns a frame that holds only this record.
  func draft(_ extras: FrameExtras, pool: FramePool) -> FrameDraft {
    guard traceParent == nil else {
      var builder = FrameBuilder(extras: extras, valuesBytesHint: byteCount)
      write(to: &builder)
      return builder.finish()
    }
    return withValueAndKey { value, key in
      key == nil && extras.digest == nil
        ? FrameDraft(plain: value, pool: pool)
        : FrameDraft(value: value, key: key, extras: extras, pool: pool)
    }
  }

  @inline(__always)
  private func withValueAndKey<Result>(
    _ body: (UnsafeRawBufferPointer, UnsafeRawBufferPointer?) -> Result
  ) -> Result {
    value.withUnsafeReadableBytes { value in
      guard var key else { return body(value, nil) }
      return key.withUTF8 { body(value, UnsafeRawBufferPointer($0)) }
    }
  }
}
