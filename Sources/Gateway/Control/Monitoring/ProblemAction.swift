// The requests that resolve a problem, for programs and for the console's buttons.
import IO
import Wire

struct ProblemAction: Sendable {
  /// The raw values are part of the API.
  private enum Name: String {
    case resume, retry, skip, reset, restart, delete, dismiss, createStream = "create_stream"
    case cancelRebuild = "cancel_rebuild"
  }

  private let name: Name
  /// To be sent in order.
  private let requests: [(method: String, path: String)]
  /// The body of the PATCH request, of which there is at most one.
  private var patch: JSONValue?
  /// The paths of the streams that a PUT request creates as tables.
  private var tablePaths: [String] = []

  var isDismissal: Bool { name == .dismiss }

  var document: JSONValue {
    [
      "name": .string(name.rawValue),
      "destructive": .bool([.skip, .reset, .delete, .dismiss, .cancelRebuild].contains(name)),
      "requests": .array(
        requests.map { method, path in
          var request: JSONObject = ["method": .string(method), "path": .string(path)]
          if method == "PATCH" { request["body"] = patch }
          if tablePaths.contains(path) { request["body"] = ["table": true] }
          return .object(request)
        }),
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
      ],
      tablePaths: query.spec.inputs.filter(\.isTable).map {
        ResourceKind.stream.path($0.stream.name)
      })
  }

  static func retry(subscription name: String) -> Self {
    Self(name: .retry, requests: [("POST", ResourceKind.subscription.path(name) + ":retry")])
  }

  static func restart(connector name: String) -> Self {
    Self(name: .restart, requests: [("POST", ResourceKind.connector.path(name) + ":restart")])
  }

  static func cancelRebuild(of view: ContinuousQuery) -> Self {
    Self(
      name: .cancelRebuild,
      requests: [("PATCH", ResourceKind.view.path(view.name) + "?rebuild=true")], patch: [:])
  }

  static func deadLetter(ofConnector name: String, to stream: String) -> Self {
    Self(
      name: .skip,
      requests: create(stream: stream).requests + [("PATCH", ResourceKind.connector.path(name))],
      patch: ["dead_letter": ["stream": .string(stream)]])
  }

  static func dismiss(connector name: String) -> Self {
    Self(name: .dismiss, requests: [("POST", ResourceKind.connector.path(name) + ":dismiss")])
  }

  /// - Parameter total: The parameter and the total of a resource's loss, or nil for a loss by expiry.
  static func dismissLoss(of resource: HealthProblem.Resource, total: (String, Int)? = nil) -> Self
  {
    let path = "/v1/problems:dismiss?type=\(resource.kind.rawValue)&name=\(resource.name)"
    return Self(
      name: .dismiss, requests: [("POST", path + (total.map { "&\($0.0)=\($0.1)" } ?? ""))])
  }

  static func reset(connector name: String, replacing: Bool = false) -> Self {
    Self(
      name: .reset,
      requests: [
        ("POST", ResourceKind.connector.path(name) + ":reset" + (replacing ? "?replace=true" : ""))
      ])
  }

  static func refresh(source name: String, _ streams: [SourceStream]) -> Self {
    Self(
      name: .reset, requests: [("PATCH", ResourceKind.connector.path(name))],
      patch: ["streams": .array(streams.map(\.document))]
    )
    .followed(by: .reset(connector: name))
  }

  static func deduplicate(connector name: String) -> Self {
    Self(
      name: .reset, requests: [("PATCH", ResourceKind.connector.path(name))],
      patch: ["mode": .string(SinkPlan.Mode.appendDedup.rawValue)]
    )
    .followed(by: .reset(connector: name, replacing: true))
  }

  func followed(by next: Self) -> Self {
    Self(name: name, requests: requests + next.requests, patch: patch ?? next.patch)
  }

  static func delete(_ kind: ResourceKind, _ name: String) -> Self {
    Self(
      name: .delete, requests: [("DELETE", kind.path(name) + (kind == .view ? "?force=true" : ""))])
  }

  static func create(stream name: String) -> Self {
    Self(name: .createStream, requests: [("PUT", ResourceKind.stream.path(name))])
  }
}
