// Represents the log levels and errors that connectors report.
import Wire

package enum LogLevel: String, Sendable, CaseIterable {
  case debug, info, warn, error, fatal

  /// Converts an Airbyte log level. TRACE becomes `debug`, and unknown levels become `info`.
  package init(airbyte text: String?) {
    self =
      text.flatMap { LogLevel(rawValue: $0.lowercased()) } ?? (text == "TRACE" ? .debug : .info)
  }
}

extension String {
  /// Truncates the text to about `bytesMax` bytes and appends its original size. Redact secrets first, because a
  /// truncated secret would not be recognized.
  package func cut(toBytes bytesMax: Int) -> String {
    guard utf8.count > bytesMax else { return self }
    return String(decoding: utf8.prefix(bytesMax), as: UTF8.self) + "… (\(utf8.count) bytes)"
  }
}

/// The reason why a run failed. The message must be redacted before it is shown.
package struct ConnectorFailure: Error, Sendable, Equatable {
  package enum Kind: String, Sendable {
    /// The configuration is invalid, so a retry is unlikely to succeed.
    case configuration = "config_error"
    /// A retry can succeed.
    case transient = "transient_error"
    case system = "system_error"
  }
  /// The `remedy` of an error or a failed check, which is a protocol extension of the included connectors.
  package enum Remedy: String, Sendable {
    /// The source must read all rows again.
    case refresh
    /// The destination can continue if it may set a record aside.
    case deadLetter = "dead_letter"

    package init?(in report: JSONValue?) { self.init(rawValue: report?["remedy"]?.asString ?? "") }
  }
  package var kind: Kind
  package var message: String
  package var remedy: Remedy?
  /// Whether the program has chosen `kind`. Airbyte's CDK calls every HTTP 401 and 403 a configuration error.
  package var isProgramsKind = false
  package init(_ kind: Kind, _ message: String) {
    self.kind = kind
    self.message = message
  }
}

extension ConnectorFailure {
  package init(_ kind: Kind, _ message: String, remedy: Remedy?) {
    self.init(kind, message)
    self.remedy = remedy
  }

  /// Parses the `error` field of a TRACE message.
  package init(trace error: JSONValue) {
    let kind = error["failure_type"]?.asString.flatMap { Kind(rawValue: $0) } ?? .system
    let message = error["message"]?.asString ?? error["internal_message"]?.asString
    self.init(
      kind, message ?? "The connector failed without an error message.", remedy: Remedy(in: error))
    isProgramsKind = true
  }

  /// Returns the messages and the stack trace of a TRACE error, for the log.
  package static func details(of error: JSONValue) -> String {
    ["message", "internal_message", "stack_trace"].compactMap { error[$0]?.asString }
      .joined(separator: "\n")
  }

  /// Combines this error with an earlier one from the same run. Airbyte's CDK labels its final summary `config_error`
  /// even after a brief outage, so the earlier error decides whether to retry.
  func combined(up earlier: ConnectorFailure?) -> ConnectorFailure {
    guard kind == .configuration, let earlier else { return self }
    var combined = earlier
    (combined.message, combined.remedy) = (message, remedy)
    return combined
  }

  /// Describes an exit for which the connector reported no error.
  package init(_ end: ProcessEnd) {
    switch end.cause {
    case .exited(let code):
      self.init(
        .system, "The connector exited with code \(code) without an error message. Check its logs.")
    case .signalled(let signal):
      self.init(.system, "The connector was terminated by signal \(signal).")
    // The cause can be a temporary lack of memory or descriptors, so the run is retried.
    case .notStarted(let reason): self.init(.system, reason)
    case .overLimit(let limit):
      self.init(.system, "The connector exceeded its \(limit) limit and was terminated.")
    case .lineTooLong:
      let mebibytes = ProcessPlan.lineBytesMaxDefault >> 20
      self.init(
        .system, "The connector wrote a line longer than \(mebibytes) MiB and was terminated.")
    }
  }
}

extension ConnectorFailure {
  package static let closedStream = ConnectorFailure(
    .configuration,
    "A stream that the connector appends to is closed. Delete the connector, and recreate it with "
      + "a stream that is open.")
}
