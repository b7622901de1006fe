// Handles the route that closes a stream without a last append.
import Wire

enum CloseHandler {
  /// `POST /v1/streams/{stream}:close`.
  static func close(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let stream = try request.stream()
    if stream.view != nil { throw Problem(endingView: stream.name, action: "be closed") }
    guard request.exchange.body.readableBytes == 0 || (try? request.jsonBody()) == [:] else {
      throw Problem(
        .unknownField,
        "This request takes no body. To close the stream with a last append, send the records to "
          + "/v1/streams/\(stream.name)/records with the header Stream-Closed: true.")
    }
    stream.markUsed()
    Appender.close(stream, for: request, hasAppended: false) { request, problem in
      if let problem { return request.fail(problem) }
      let shards = stream.shards.map {
        ["shard": .int($0.index), "tail": "\($0.tail)"] as JSONValue
      }
      request.respond(["closed": true, "shards": .array(shards)], headers: Request.noCache)
    }
  }
}
