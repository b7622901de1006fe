// Authorizes, finds and checks the stream that the parameter `dead_letter` of an append names.
import GatewayCore
import Wire

/// The checks apply even if the request has no invalid record, so that a wrong URL is noticed at once.
enum DeadLetterStream {
  /// Calls `proceed` with the stream, at once if this node knows it. A missing stream is created under the same
  /// conditions as the stream of the append itself.
  static func find(
    _ name: String, for request: Request,
    then proceed: @escaping (Request, Stream) throws(Problem) -> Void
  ) throws(Problem) {
    try authorize(name, for: request)
    if let stream = known(name, request) { return try proceed(request, checked(stream)) }
    if let creation = try CreateOnAppend(request, deadLetterStream: name) {
      return try creation.create(for: request) { request, stream throws(Problem) in
        try proceed(request, checked(stream))
      }
    }
    guard request.engine.isClustered else { throw missing(name) }
    // Another node may just have created the stream.
    let confined = Confined((request, proceed), to: request.executor)
    request.engine.refreshCatalog(.stream, named: name, on: request.executor) { failure in
      let (request, proceed) = confined.value
      do throws(Problem) {
        guard let stream = known(name, request) else {
          throw failure.map { Problem($0, of: .stream) } ?? missing(name)
        }
        try proceed(request, checked(stream))
      } catch {
        request.fail(error)
      }
    }
  }

  static func authorize(_ name: String, for request: Request) throws(Problem) {
    guard try name != request.name() else {
      throw Query.invalid("dead_letter", "A stream cannot be its own dead-letter stream.")
    }
    try request.require(.appendToStreams, on: name)
  }

  private static func known(_ name: String, _ request: Request) -> Stream? {
    request.engine.stream(named: name).flatMap { request.engine.hasExpired($0) ? nil : $0 }
  }

  private static func missing(_ name: String) -> Problem {
    var problem = Problem(missing: .stream, name)
    problem.detail =
      "The dead-letter stream \"\(name)\" does not exist. Create it with PUT /v1/streams/\(name)."
    return problem
  }

  private static func checked(_ stream: Stream) throws(Problem) -> Stream {
    guard stream.rows == nil, stream.spec.lifecycle.contentType == nil, !stream.isClosed,
      stream.spec.columns?.rules == nil
    else {
      throw Query.invalid(
        "dead_letter",
        "The stream \"\(stream.name)\" cannot store dead letters. Use one that is open, is not a "
          + "table or a view, and has neither columns nor a fixed content type.")
    }
    stream.markUsed()
    return stream
  }
}
