// Recognizes the headers and the query parameters that affect an append.

package enum AppendField {
  case ifMatch, key, producerID, traceParent, contentType, producerSequence, producerEpoch
  case idempotencyKey, contentEncoding, eventAttribute, recordHeader
  case streamClosed, streamSequence

  package static let eventPrefix = "ce-"
  package static let recordPrefix = "record-header-"

  package init?(_ name: String) {
    // Compare lengths first. String comparisons alone took a third of the parsing time.
    switch name.utf8.count {
    case 4 where name == "host", 13 where name == "authorization",
      14 where name == "content-length":
      return nil
    case 8 where name == "if-match": self = .ifMatch
    case 10 where name == "record-key": self = .key
    case 10 where name == "stream-seq": self = .streamSequence
    case 11 where name == "producer-id": self = .producerID
    case 11 where name == "traceparent": self = .traceParent
    case 12 where name == "content-type": self = .contentType
    case 12 where name == "producer-seq": self = .producerSequence
    case 13 where name == "stream-closed": self = .streamClosed
    case 14 where name == "producer-epoch": self = .producerEpoch
    case 15 where name == "idempotency-key": self = .idempotencyKey
    case 16 where name == "content-encoding": self = .contentEncoding
    case 4... where name.hasPrefix(Self.eventPrefix): self = .eventAttribute
    case 14... where name.hasPrefix(Self.recordPrefix): self = .recordHeader
    default: return nil
    }
  }

  /// Whether `Content-Type: application/json` is the only header that affects an append.
  static func isOnlyJSON(_ headers: Headers) -> Bool {
    var isJSON = false
    for (name, value) in headers.fields {
      guard let field = AppendField(name) else { continue }
      guard field == .contentType, value == "application/json", !isJSON else { return false }
      isJSON = true
    }
    return isJSON
  }

  /// Whether the query says how to parse the body, whatever its content type.
  static func overridesContentType(_ query: String?) -> Bool {
    query?.split(separator: "&").contains {
      $0.hasPrefix("format=") || $0.hasPrefix("split=") && $0 != "split=false"
    } ?? false
  }

  /// Whether the query has `stream=true`. A PUT streams even without it.
  package static func requestsStreaming(_ query: String?) -> Bool {
    guard var query else { return false }
    return query.withUTF8 { bytes in
      bytes.split(separator: UInt8(ascii: "&")).contains { $0.elementsEqual("stream=true".utf8) }
    }
  }
}

extension Problem {
  package static func invalidHeader(_ name: String, _ reason: String) -> Problem {
    Problem(.badHeader, "\(name): \(reason)", facts: [("header", .text(name))])
  }
}
