// Copies records between two streams exactly once, however often the command or a server is restarted.
import NIOCore
import Wire

/// One of the two streams of a copy.
package struct CopyEndpoint {
  let name: String
  /// The stream's fixed content type.
  let contentType: String?
  package let isTable: Bool
  private let client: Client
  private let incarnation: String
  private let retryPolicy: RetryPolicy

  package init(_ client: Client, _ stream: JSONValue, _ retryPolicy: RetryPolicy) {
    (self.client, self.retryPolicy) = (client, retryPolicy)
    name = stream["name"]?.displayText ?? ""
    contentType = stream["content_type"]?.asString
    isTable = stream["table"] == true
    incarnation = stream["incarnation"]?.displayText ?? ""
  }

  /// Reads the first page of `offsets`, skipping trimmed and erased records.
  /// - Returns: the records, the offset at which the next page starts, and whether all before it were trimmed.
  func read(shard: Int, _ offsets: Range<Int>) throws(CommandError) -> (
    records: [CopiedRecord], end: Int, isTrimmed: Bool
  ) {
    let query = [
      ("from", String(offsets.lowerBound)), ("until", String(offsets.upperBound)),
      ("incarnation", incarnation), ("limit", "10000"), ("max_bytes", String(4 << 20)),
    ]
    let response: Response
    do throws(CommandError) {
      response = try client.send(
        ClientRequest("GET", path(shard), query: query), retryPolicy: retryPolicy)
    } catch {
      guard error.problem?.code == "trimmed",
        let earliest = error.problem?.document["earliest"]?.asCount, earliest > offsets.lowerBound
      else { throw error }
      return ([], min(earliest, offsets.upperBound), true)
    }
    guard let page = FetchedPage(response.body), let cursor = try? Cursor(decoding: page.cursor),
      let end = Int(exactly: cursor.positions[0].rawValue), offsets.contains(end - 1)
    else {
      throw CommandError(
        "shard \(shard) of \(name) returned no records at offset \(offsets.lowerBound)"
      )
    }
    return (page.records.map(CopiedRecord.init), end, false)
  }

  /// Reads a page of a table's rows, which includes the records before `offsets`. `next` is nil after the last page.
  func readRows(token: String) throws(CommandError) -> (
    rows: [CopiedRecord], offsets: [Int], next: String?
  ) {
    let query = [("page_size", "1000"), token.isEmpty ? ("fresh", "true") : ("page_token", token)]
    let response = try client.send(
      ClientRequest("GET", ClientRequest.path("views", name, "rows"), query: query),
      retryPolicy: retryPolicy)
    var members: [String: JSONSlice] = [:]
    JSONSlice(response.body[...]).forEachMember { name, member in
      members[name] = member
      return true
    }
    guard let rows = members["items"]?.elements,
      let cursor = try? Cursor(decoding: members["cursor"]?.text ?? "")
    else { throw CommandError("the table \(name) returned no page of rows") }
    if token.isEmpty { members["warnings"]?.elements?.forEach { Messages.warning($0.text) } }
    return (
      rows.map(CopiedRecord.init), cursor.positions.map { Int($0.rawValue) },
      members["next_page_token"].flatMap { $0.text.isEmpty ? nil : $0.text }
    )
  }

  /// Appends only if the shard's tail is `tail`, which makes the request safe to retry.
  func append(_ records: ArraySlice<CopiedRecord>, of type: String?, shard: Int, tail: Int)
    throws(CommandError)
  {
    var body = ByteBuffer(string: "{\"records\":[")
    for index in records.indices {
      if index > records.startIndex { body.writeString(",") }
      body.writeBytes(records[index].json)
    }
    body.writeString("]}")
    var request = ClientRequest("POST", path(shard), isIdempotent: true)
    let parameter = type.map { "; stream_type=\"\($0)\"" } ?? ""
    request.headers = [
      ("content-type", "application/vnd.millrace.records+json; surrogates=keep" + parameter),
      ("if-match", "\"\(tail)\""),
    ]
    request.body = body
    _ = try client.send(request, retryPolicy: retryPolicy)
  }

  private func path(_ shard: Int) -> String {
    ClientRequest.path("streams", name, "shards", String(shard), "records")
  }
}

/// A record in the form that an append accepts. Its parts are spliced rather than parsed, to keep their exact bytes.
struct CopiedRecord {
  private(set) var json: [UInt8] = []
  private(set) var key: String?
  private(set) var offset: Int?

  init(_ record: JSONSlice) {
    record.forEachMember { name, member in
      switch name {
      case "key", "headers", "value", "value_base64", "content_type":
        if name == "key" { key = member.text }
        json += (json.isEmpty ? "{\"\(name)\":" : ",\"\(name)\":").utf8
        json += member.bytes
      case "offset": offset = Int(member.text)
      default: break
      }
      return true
    }
    json.append(UInt8(ascii: "}"))
  }
}

/// Copies one page of one source shard at a time, and saves the page's range before it appends anything.
///
/// Every append is conditional on the destination's tail. If the tail has moved, an earlier attempt may have
/// succeeded, so the copier reads what is there and skips the records that match. Unlike producer headers, this does
/// not expire after a day, and it does not require batches to be cut in the same way again.
package final class StreamCopier {
  private static let batchBytesMax = 1 << 20
  /// How often in a row other clients may move a tail before the copy gives up.
  private static let conflictsMax = 100

  private let source: CopyEndpoint
  private let destination: CopyEndpoint
  private let file: CopyStateFile
  private let allowsOtherRecords: Bool
  private var state: CopyState
  /// Halved whenever the destination rejects a batch as too large.
  private var batchRecordsMax = 10_000
  package private(set) var copied = 0
  /// Records that were trimmed from the source before they were read.
  package private(set) var missed = 0

  package init(
    from source: CopyEndpoint, to destination: CopyEndpoint, state: CopyState, file: CopyStateFile,
    allowsOtherRecords: Bool
  ) {
    (self.source, self.destination, self.state, self.file) = (source, destination, state, file)
    self.allowsOtherRecords = allowsOtherRecords
  }

  /// - Parameter ends: for each source shard, the offset at which to stop.
  package func run(upTo ends: [Int]) throws(CommandError) {
    let terminal = Terminal.error
    defer {
      if terminal.isTerminal { terminal.write("\r\u{1b}[K") }
      if missed > 0 {
        Messages.warning(
          "\(Readable.count(missed, "record")) of \(source.name) were deleted by retention or "
            + "trimming before they could be copied")
      }
    }
    while let token = state.rowsToken { try copyRows(from: token) }
    let resumed = state.pending.map { [$0] } ?? []
    for (shard, end) in resumed + ends.enumerated().map({ ($0.offset, $0.element) }) {
      while state.positions[shard] < end {
        try copyPage(of: shard, state.positions[shard]..<end)
        guard terminal.isTerminal else { continue }
        let left = zip(ends, state.positions).reduce(0) { $0 + max(0, $1.0 - $1.1) }
        terminal.write("\r\u{1b}[K\(Readable.number(copied)) copied, \(Readable.number(left)) left")
      }
      state.pending = nil
    }
    try file.write(state)
  }

  /// The records after the first page are copied later, and bring all pages up to date. Rows are therefore safe to
  /// repeat after an interruption.
  private func copyRows(from token: String) throws(CommandError) {
    let (rows, offsets, next) = try source.readRows(token: token)
    // A repeated first page could lack a row that the earlier attempt has copied, so its delete must follow.
    if state.positions.allSatisfy({ $0 == 0 }) { state.positions = offsets }
    try file.write(state)
    let batches = Dictionary(grouping: rows) {
      KeyHash.shardIndex(of: KeyHash.xxh64($0.key ?? ""), shardCount: state.tails.count)
    }
    for (target, batch) in batches.ordered(by: { $0.key < $1.key }) {
      try write(batch[...], to: target)
    }
    state.rowsToken = next
    try file.write(state)
    if Terminal.error.isTerminal {
      Terminal.error.write("\r\u{1b}[K\(Readable.number(copied)) copied")
    }
  }

  private func copyPage(of shard: Int, _ offsets: Range<Int>) throws(CommandError) {
    let (records, end, isTrimmed) = try source.read(shard: shard, offsets)
    guard !isTrimmed || !source.isTable || !destination.isTable else {
      throw CommandError(
        "changes of the table \(source.name) were trimmed before they could be copied",
        hint: "Copy to a new stream, which starts with the current rows.")
    }
    // A resumed range can take several pages, and stays pending until the last of them.
    state.pending = (shard, max(end, state.pending?.end ?? 0))
    try file.write(state)
    let batches = Dictionary(grouping: records) { destinationShard(of: $0, from: shard) }
    for (target, batch) in batches.ordered(by: { $0.key < $1.key }) {
      try write(batch[...], to: target)
    }
    if isTrimmed { missed += end - offsets.lowerBound }
    state.positions[shard] = end
  }

  /// Follows the server's partitioning rule. Records without a key stay together, and therefore in order.
  private func destinationShard(of record: CopiedRecord, from shard: Int) -> Int {
    let count = state.tails.count
    guard count != state.positions.count, let key = record.key else { return shard % count }
    return KeyHash.shardIndex(of: KeyHash.xxh64(key), shardCount: count)
  }

  private func write(_ records: ArraySlice<CopiedRecord>, to shard: Int) throws(CommandError) {
    var rest = records
    var conflicts = 0
    while !rest.isEmpty {
      var bytes = 0
      let batch = rest.prefix(batchRecordsMax).prefix { record in
        defer { bytes += record.json.count }
        return bytes == 0 || bytes + record.json.count <= Self.batchBytesMax
      }
      do throws(CommandError) {
        try destination.append(
          batch, of: source.contentType, shard: shard, tail: state.tails[shard])
        state.tails[shard] += batch.count
        copied += batch.count
        rest = rest.dropFirst(batch.count)
        conflicts = 0
      } catch {
        if error.problem?.status == 413, batch.count > 1 {
          batchRecordsMax = batch.count / 2
          continue
        }
        guard error.problem?.code == "tail_moved",
          let tail = error.problem?.document["tail"]?.asCount
        else { throw error }
        conflicts += 1
        guard tail > state.tails[shard], conflicts <= Self.conflictsMax else {
          throw conflict(in: shard)
        }
        try skipAppended(&rest, in: shard, upTo: tail)
      }
    }
  }

  /// Removes the leading records that the destination already contains after the expected tail.
  private func skipAppended(
    _ records: inout ArraySlice<CopiedRecord>, in shard: Int, upTo tail: Int
  ) throws(CommandError) {
    while state.tails[shard] < tail, !records.isEmpty {
      let (found, end, _) = try destination.read(shard: shard, state.tails[shard]..<tail)
      guard !found.isEmpty || allowsOtherRecords else { throw conflict(in: shard) }
      if found.isEmpty { state.tails[shard] = end }
      for record in found where !records.isEmpty {
        state.tails[shard] = record.offset ?? state.tails[shard]
        if record.json == records.first?.json {
          records.removeFirst()
          copied += 1
        } else if !allowsOtherRecords {
          throw conflict(in: shard)
        }
        state.tails[shard] += 1
      }
    }
  }

  private func conflict(in shard: Int) -> CommandError {
    CommandError(
      "another client has changed shard \(shard) of \(destination.name) at offset "
        + "\(state.tails[shard])",
      hint: "Stop the other client, and add --append to continue after its records.")
  }
}
