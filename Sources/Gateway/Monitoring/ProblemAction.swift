// The requests that resolve a problem, for programs and for the console's buttons.
import IO
import Wire

struct ProblemAction: Sendable {
  /// The raw values are part of the API.
  private enum Name: String {
    case resume, skip, reset, restart, delete, createStream = "create_stream"
  }

  private let name: Name
  /// To be sent in order, without a body.
  private let requests: [(method: String, path: String)]

  var document: JSONValue {
    [
      "name": .string(name.rawValue),
      "destructive": .bool([.skip, .reset, .delete].contains(name)),
      "requests": .array(
        requests.map { ["method": .string($0.method), "path": .string($0.path)] }),
    ]
  }

  static func resume(_ kind: ResourceKind, _ name: String) -> Self {
    Self(name: .resume, requests: [("POST", kind.path(name) + ":resume")])
  }

  static func resume(_ query: ContinuousQuery, creating stream: String) -> Self {
    Self(
      name: .resume,
      requests: create(stream: stream).requests + resume(query.resourceKind, query.name).requests)
  }

  static func skip(_ query: ContinuousQuery) -> Self {
    Self(
      name: .skip, requests: [("POST", query.resourceKind.path(query.name) + ":resume?skip=true")])
  }

  static func reset(_ query: ContinuousQuery, creating streams: [String]) -> Self {
    Self(
      name: .reset,
      requests: streams.flatMap { create(stream: $0).requests } + [
        ("POST", query.resourceKind.path(query.name) + ":reset")
      ])
  }

  static func restart(connector name: String) -> Self {
    Self(name: .restart, requests: [("POST", ResourceKind.connector.path(name) + ":restart")])
  }

  static func delete(_ kind: ResourceKind, _ name: String) -> Self {
    Self(
      name: .delete, requests: [("DELETE", kind.path(name) + (kind == .view ? "?force=true" : ""))])
  }

  static func create(stream name: String) -> Self {
    Self(name: .createStream, requests: [("PUT", ResourceKind.stream.path(name))])
  }
}
