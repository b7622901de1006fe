// The stored form of webhook attempts. docs/dev/formats.md describes every byte.
import NIOCore
import Wire

package struct AttemptFormat: FormatReader {
  private static let version: UInt8 = 1
  private static let causes: [WebhookAttempt.Cause] = [.delivery, .resend, .test]

  package let bytes: UnsafeRawBufferPointer
  package var position = 0

  package static func write(_ attempt: WebhookAttempt, into buffer: inout ByteBuffer) {
    func number(_ value: some BinaryInteger) {
      Varint.write(UInt64(clamping: value), into: &buffer)
    }
    func text(_ text: String) {
      number(text.utf8.count)
      buffer.writeString(text)
    }
    buffer.writeInteger(version)
    number(attempt.serial)
    number(attempt.epoch)
    number(causes.firstIndex(of: attempt.cause) ?? 0)
    number((attempt.status == .failed ? 1 : 0) | (attempt.isCut ? 2 : 0))
    text(attempt.webhookID)
    number(attempt.delivery)
    number(attempt.startedAt.milliseconds)
    number((attempt.latency + .microseconds(999)).milliseconds)
    number(attempt.httpStatus ?? 0)
    number(attempt.nextAttemptAt?.milliseconds ?? 0)
    text(attempt.error ?? "")
    number(attempt.answer?.readableBytes ?? 0)
    if let answer = attempt.answer { buffer.writeImmutableBuffer(answer) }
    number(attempt.records.count)
    for run in attempt.records {
      number(run.shard)
      number(run.offsets.count)
      var previous: UInt64 = 0
      for offset in run.offsets {
        number(offset.rawValue &- previous)
        previous = offset.rawValue
      }
    }
  }

  /// Decodes consecutive attempts.
  package static func read(_ bytes: [UInt8]) throws(FormatFault) -> [WebhookAttempt] {
    try bytes.withUnsafeBytes { raw in
      Result { () throws(FormatFault) in
        var reader = AttemptFormat(bytes: raw)
        var attempts: [WebhookAttempt] = []
        while reader.position < raw.count { attempts.append(try reader.attempt()) }
        return attempts
      }
    }.get()
  }

  private mutating func attempt() throws(FormatFault) -> WebhookAttempt {
    guard try byte() == Self.version else { throw fault("unsupported attempt version") }
    let (serial, epoch, cause, flags) = (try varint(), try varint(), try number(), try number())
    guard cause < Self.causes.count, flags < 4 else { throw fault("unknown attempt cause or flag") }
    var attempt = WebhookAttempt(
      serial: serial, epoch: epoch, cause: Self.causes[cause], webhookID: try string(),
      records: [], delivery: try number(), startedAt: Timestamp(milliseconds: Int64(try number())),
      latency: .milliseconds(try number()), status: flags & 1 == 0 ? .succeeded : .failed)
    attempt.isCut = flags & 2 != 0
    let (status, next, error) = (try number(), try number(), try string())
    attempt.httpStatus = status == 0 ? nil : status
    attempt.nextAttemptAt = next == 0 ? nil : Timestamp(milliseconds: Int64(next))
    attempt.error = error.isEmpty ? nil : error
    let length = try count()
    if length > 0 { attempt.answer = ByteBuffer(bytes: bytes[position..<(position + length)]) }
    position += length
    for _ in 0..<(try count()) {
      var run = AttemptRecords(shard: try number(), offsets: [])
      var offset: UInt64 = 0
      for _ in 0..<(try count()) {
        offset &+= try varint()
        run.offsets.append(Offset(offset))
      }
      guard !run.offsets.isEmpty else { throw fault("an attempt's shard has no records") }
      attempt.records.append(run)
    }
    return attempt
  }

  private mutating func string() throws(FormatFault) -> String { try text(try count()) }
}
