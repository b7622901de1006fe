// Follows all streams with a prefix through long polls of `GET /v1/records`.
import Glibc
import Wire

package struct PrefixReader {
  package let client: Client
  package let filter: GrepFilter
  package let printer: RecordPrinter

  package init(client: Client, filter: GrepFilter, printer: RecordPrinter) {
    self.client = client
    self.filter = filter
    self.printer = printer
  }

  /// Short, because a closed output pipe is noticed only between requests.
  private static let wait = Duration.seconds(5)

  /// Prints records until `limit` is reached or the command is interrupted.
  package func follow(_ prefix: String, from: String, limit: Int?) throws(CommandError) {
    var start = (name: "from", value: from)
    var remaining = limit ?? .max
    while remaining > 0 {
      let request = ClientRequest(
        "GET", ClientRequest.path("records"),
        query: [("prefix", prefix), start, ("wait", DurationText.format(Self.wait))])
      let response = try client.send(request, retryPolicy: RetryPolicy(RetryPolicy.forever))
      let page = JSONSlice(response.body[...])
      guard let events = page["events"]?.elements, let cursor = page["cursor"]?.text else {
        throw ServerProblem(response).fault(client.server)
      }
      for event in events where remaining > 0 {
        if try handle(event) { remaining -= 1 }
      }
      printer.flush()
      if Terminal.output.isPipeClosed { Interruption.end(by: SIGPIPE) }
      start = ("cursor", cursor)
    }
  }

  /// Returns whether the event was a record that matches the filter.
  private func handle(_ event: JSONSlice) throws(CommandError) -> Bool {
    let stream = event["stream"]?.text ?? ""
    switch event["event"]?.text {
    case "record":
      // The record's own members follow `event` and `stream`, whose values contain no comma.
      let members = event.bytes.split(separator: UInt8(ascii: ","), maxSplits: 2).last ?? []
      let record = JSONSlice([UInt8(ascii: "{")] + Array(members))
      guard filter.matches(record) else { return false }
      try printer.add(record, of: stream)
      return true
    case "gap":
      Messages.notice(
        "\(stream): some records were deleted by retention or trimming before they could be read")
    case "restored":
      Messages.notice("\(stream) was restored from a backup; continuing after its last record")
    default: break
    }
    return false
  }
}
