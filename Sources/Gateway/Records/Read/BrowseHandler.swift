// Handles `GET /v1/streams/{stream}/records:browse`, which pages through a stream by time in either direction.
import GatewayCore
import NIOCore
import Wire

package enum BrowseHandler {
  private static let limitDefault = 50
  private static let limitMax = 1000

  package static func browse(_ request: Request) throws(Problem) {
    let query = try request.query([
      "direction", "from", "cursor", "shard", "key", "limit", "where", "select",
    ])
    let direction = query["direction"] ?? "backward"
    guard direction == "backward" || direction == "forward" else {
      throw Query.invalid("direction", "The value must be backward or forward.")
    }
    let isBackward = direction == "backward"
    let limit = try query.integer("limit", in: 1...limitMax) ?? limitDefault
    var read = try ReadQuery(query, Headers(), waitMax: .zero)
    read.filter.sql = try ReadQuery.sqlFilter(query, of: request)
    if isBackward, query["from"] == nil, query["cursor"] == nil { read.start = .tail }
    let stream = try request.stream()
    let shard = try query.integer("shard", in: 0...(stream.shards.count - 1))
    if shard == nil { try checkWholeStream(stream, read) }
    let target = try ReadTarget(stream, shard, read)
    if !request.isHead { stream.markUsed() }
    ReadPlan.resolve(read, target, on: request.loop.tails) { result in
      switch result {
      case .failure(let problem): request.fail(problem)
      case .success(let plan):
        RecordBrowser(
          target.shards, from: plan.range.start, isBackward: isBackward, filter: plan.query.filter,
          limit: limit, for: request
        ) { result in
          switch result {
          case .success(let page): respond(request, page, plan, isBackward: isBackward)
          case .failure(let problem): request.fail(problem)
          }
        }.run()
      }
    }
  }

  private static func checkWholeStream(_ stream: Stream, _ read: ReadQuery) throws(Problem) {
    let (count, countMax) = (stream.shards.count, ReadTarget.shardsMax)
    guard count <= countMax else {
      throw Problem(
        .tooManyShards,
        "The stream has \(count) shards, but at most \(countMax) can be browsed together. Choose "
          + "one with the parameter shard.",
        facts: [("shard_count", .number(count)), ("shards_max", .number(countMax))])
    }
    if count > 1, case .offset = read.start {
      throw Query.invalid("from", "An offset applies to one shard. Set the parameter shard.")
    }
  }

  private static func respond(
    _ request: Request, _ page: RecordBrowser.Page, _ plan: ReadPlan, isBackward: Bool
  ) {
    let (shards, scope) = (plan.target.shards, plan.target.scope)
    let start = zip(plan.range.start, shards).map { max($0, $1.earliest) }
    let (older, newer) = isBackward ? (page.positions, start) : (start, page.positions)
    let hasOlder = zip(older, shards).contains { $0 > $1.earliest }
    let hasNewer = zip(newer, shards).contains { $0 < $1.tail }
    let scanned = zip(older, newer).reduce(0) { $0 + $1.1.distance(from: $1.0) }
    let remaining = zip(page.positions, shards).reduce(0) { sum, pair in
      let (low, high) = isBackward ? (pair.1.earliest, pair.0) : (pair.0, pair.1.tail)
      return sum + max(low, high).distance(from: low)
    }
    let reports: [(name: String, items: [JSONValue])] = [
      ("skipped", page.skipped.map(\.json)),
      ("warnings", page.observations.warnings.map { .string($0) }),
    ]
    let bytes = page.records.reduce(0) { $0 + $1.readableBytes + 1 }
    request.loop.metrics.countRead(records: page.records.count)
    request.loop.metrics.countServed(records: page.records.count, bytes: bytes)
    request.respondJSON(headers: Request.noStore, bytesHint: bytes + 256) { buffer in
      buffer.writeStaticString("{\"records\":[")
      for (index, record) in page.records.enumerated() {
        if index > 0 { buffer.writeStaticString(",") }
        buffer.writeImmutableBuffer(record)
      }
      buffer.writeStaticString("]")
      for (name, items) in reports where !items.isEmpty {
        buffer.writeString(",\"\(name)\":")
        JSONValue.array(items).write(into: &buffer)
      }
      buffer.writeString(
        ",\"scanned_records\":\"\(scanned)\",\"remaining_records\":\"\(remaining)\"")
      // A cursor is base64url, so it needs no escaping.
      buffer.writeString(
        ",\"older\":\"\(scope.cursor(at: older).encoded())\","
          + "\"newer\":\"\(scope.cursor(at: newer).encoded())\","
          + "\"has_older\":\(hasOlder),\"has_newer\":\(hasNewer)}")
    }
  }
}
