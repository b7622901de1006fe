// The requests that resolve a problem, for programs and for the console's buttons.
import IO
import Wire

struct ProblemAction: Sendable {
  /// The raw values are part of the API.
  private enum Name: String {
    case resume, retry, skip, reset, restart, delete, dismiss, createStream = "create_stream"
    case cancelRebuild = "cancel_rebuild"
  }

  private struct Request {
    var method: String
    var path: String
    var body: JSONValue?

    static func post(_ path: String) -> Self { Self(method: "POST", path: path) }

    static func patch(_ path: String, _ body: JSONValue) -> Self {
      Self(method: "PATCH", path: path, body: body)
    }

    /// The actions of several problems can create the same stream, in any order. The request has no settings, so it
    /// also succeeds if the stream exists by then.
    static func create(stream name: String) -> Self {
      Self(method: "PUT", path: ResourceKind.stream.path(name))
    }

    var document: JSONValue {
      var document: JSONObject = ["method": .string(method), "path": .string(path)]
      if let body { document["body"] = body }
      return .object(document)
    }
  }

  private let name: Name
  /// To be sent in order.
  private let requests: [Request]

  var isDismissal: Bool { name == .dismiss }

  var document: JSONValue {
    [
      "name": .string(name.rawValue),
      "destructive": .bool([.skip, .reset, .delete, .dismiss, .cancelRebuild].contains(name)),
      "requests": .array(requests.map(\.document)),
    ]
  }

  static func resume(_ kind: ResourceKind, _ name: String) -> Self {
    Self(name: .resume, requests: [.post(kind.path(name) + ":resume")])
  }

  static func resume(_ query: ContinuousQuery, creating stream: String) -> Self {
    Self(
      name: .resume,
      requests: [.create(stream: stream)] + resume(query.resourceKind, query.name).requests)
  }

  static func skip(_ query: ContinuousQuery) -> Self {
    Self(name: .skip, requests: [.post(query.resourceKind.path(query.name) + ":resume?skip=true")])
  }

  static func reset(_ query: ContinuousQuery, creating streams: [String]) -> Self {
    var requests: [Request] = []
    for stream in streams {
      requests.append(.create(stream: stream))
      if query.spec.inputs.contains(where: { $0.isTable && $0.stream.name == stream }) {
        requests.append(.patch(ResourceKind.stream.path(stream), ["table": true]))
      }
    }
    requests.append(.post(query.resourceKind.path(query.name) + ":reset?force=true"))
    return Self(name: .reset, requests: requests)
  }

  static func retry(subscription name: String) -> Self {
    Self(name: .retry, requests: [.post(ResourceKind.subscription.path(name) + ":retry")])
  }

  static func restart(connector name: String) -> Self {
    Self(name: .restart, requests: [.post(ResourceKind.connector.path(name) + ":restart")])
  }

  static func cancelRebuild(of view: ContinuousQuery) -> Self {
    Self(
      name: .cancelRebuild,
      requests: [.patch(ResourceKind.view.path(view.name) + "?rebuild=true", [:])])
  }

  static func deadLetter(ofConnector name: String, to stream: String) -> Self {
    Self(
      name: .skip,
      requests: [
        .create(stream: stream),
        .patch(ResourceKind.connector.path(name), ["dead_letter": ["stream": .string(stream)]]),
      ])
  }

  static func dismiss(connector name: String) -> Self {
    Self(name: .dismiss, requests: [.post(ResourceKind.connector.path(name) + ":dismiss")])
  }

  static func dismissCopies(of erasure: UInt64, in stream: String) -> Self {
    let path = ResourceKind.stream.path(stream) + "/erasures:dismiss?erasure=\(erasure)"
    return Self(name: .dismiss, requests: [.post(path)])
  }

  /// - Parameter total: The parameter and the total of a resource's loss, or nil for a loss by expiry.
  static func dismissLoss(of resource: HealthProblem.Resource, total: (String, Int)? = nil) -> Self
  {
    let path = "/v1/problems:dismiss?type=\(resource.kind.rawValue)&name=\(resource.name)"
    return Self(name: .dismiss, requests: [.post(path + (total.map { "&\($0.0)=\($0.1)" } ?? ""))])
  }

  static func reset(connector name: String, replacing: Bool = false) -> Self {
    let path =
      ResourceKind.connector.path(name)
      + (replacing ? ":reset?replace=true&force=true" : ":reset?force=true")
    return Self(name: .reset, requests: [.post(path)])
  }

  static func refresh(source name: String, _ streams: [SourceStream]) -> Self {
    let body: JSONValue = ["streams": .array(streams.map(\.document))]
    return Self(name: .reset, requests: [.patch(ResourceKind.connector.path(name), body)])
      .followed(by: .reset(connector: name))
  }

  static func deduplicate(connector name: String) -> Self {
    let body: JSONValue = ["mode": .string(SinkPlan.Mode.appendDedup.rawValue)]
    return Self(name: .reset, requests: [.patch(ResourceKind.connector.path(name), body)])
      .followed(by: .reset(connector: name, replacing: true))
  }

  func followed(by next: Self) -> Self { Self(name: name, requests: requests + next.requests) }

  static func delete(_ kind: ResourceKind, _ name: String) -> Self {
    let path = kind.path(name) + (kind == .view ? "?force=true" : "")
    return Self(name: .delete, requests: [Request(method: "DELETE", path: path)])
  }

  static func create(stream name: String) -> Self {
    Self(name: .createStream, requests: [.create(stream: name)])
  }
}
