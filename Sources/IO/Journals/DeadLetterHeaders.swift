// Builds the headers that give the origin and the cause of a dead letter from a connector, query or view.
import Wire

package enum DeadLetterHeaders {
  private static let errorBytesMax = 512
  /// Replaces the message for a record for which `Shard.isKeptDelete` is true.
  package static let erasedMessage = "The record deletes an erased key."

  /// - Parameters:
  ///   - origin: Nil if the record has no position in `stream`.
  ///   - message: Can quote a record. Headers are also sent as HTTP headers, so only printable ASCII is kept.
  package static func make(
    owner: (kind: String, name: String), stream: String, origin: (shard: Int, offset: Offset)?,
    reason: String, message: String
  ) -> [(String, String)] {
    var headers = [("millrace-\(owner.kind)", owner.name), ("millrace-stream", stream)]
    if let origin {
      headers.append(("millrace-shard", String(origin.shard)))
      headers.append(("millrace-offset", origin.offset.description))
    }
    let error = message.utf8.prefix(errorBytesMax).map {
      (32..<127).contains($0) ? $0 : UInt8(ascii: "?")
    }
    return headers + [
      ("millrace-reason", reason), ("millrace-error", String(decoding: error, as: UTF8.self)),
    ]
  }
}
