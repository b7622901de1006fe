// What connectors say beside records and states: log lines, and why they fail.
import Wire

public enum LogLevel: String, Sendable, CaseIterable {
  case debug, info, warn, error, fatal

  /// Airbyte's levels; TRACE is one of them, too.
  init(airbyte text: String?) {
    self =
      text.flatMap { LogLevel(rawValue: $0.lowercased()) } ?? (text == "TRACE" ? .debug : .info)
  }
}

extension String {
  /// At most about `bytesMax` bytes of it, and how many there are if that is more. To be cut after secrets were taken
  /// out: half a secret would not be known for one.
  func cut(toBytes bytesMax: Int) -> String {
    guard utf8.count > bytesMax else { return self }
    return String(decoding: utf8.prefix(bytesMax), as: UTF8.self) + "… (\(utf8.count) bytes)"
  }
}

/// Why a run failed, for people; scrubbed before anybody sees it.
public struct ConnectorFault: Error, Sendable, Equatable {
  public enum Kind: String, Sendable {
    /// The configuration is wrong: trying again does not help.
    case configuration = "config_error"
    /// It may pass.
    case transient = "transient_error"
    case system = "system_error"
  }
  public var kind: Kind
  public var message: String
  public init(_ kind: Kind, _ message: String) {
    self.kind = kind
    self.message = message
  }
}

extension ConnectorFault {
  /// From an `error` of a TRACE message.
  init(trace error: JSONValue) {
    let kind = error["failure_type"]?.asString.flatMap { Kind(rawValue: $0) } ?? .system
    let message = error["message"]?.asString ?? error["internal_message"]?.asString
    self.init(kind, message ?? "The connector failed without an error message.")
  }

  /// All that such an error says, for the log.
  static func story(of error: JSONValue) -> String {
    ["message", "internal_message", "stack_trace"].compactMap { error[$0]?.asString }
      .joined(separator: "\n")
  }

  /// The last fault of a run that told of several. Airbyte's kit calls its summary a `config_error` whatever failed, a
  /// service that was down for a minute, too: it is worth another try if one of those before it was.
  func summing(up earlier: ConnectorFault?) -> ConnectorFault {
    guard kind == .configuration, let earlier else { return self }
    return ConnectorFault(earlier.kind, message)
  }

  /// What is known when the connector said nothing itself.
  init(_ end: ProcessEnd) {
    switch end.cause {
    case .exited(let code):
      self.init(
        .system, "The connector exited with code \(code) without an error message. Check its logs.")
    case .signalled(let signal):
      self.init(.system, "The connector was terminated by signal \(signal).")
    // It may have lacked memory or descriptors, so it is worth another try.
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
