// Fuzzes the HTTP/1.1 parser and connection. Results must not depend on how the input is split.
import NIOCore

@testable import Gateway
@testable import HTTPTransport

/// The first byte seeds the splitting. The limits are small so that short inputs reach them.
func fuzzHTTP1(_ bytes: UnsafeRawBufferPointer) {
  guard let first = bytes.first else { return }
  let input = Array(bytes.dropFirst())
  let chunks = splitIntoChunks(input, seed: first)
  let whole = parse([input])
  check(parse(chunks) == whole, "parsing depends on chunk boundaries")
  check(parse(input.map { [$0] }) == whole, "parsing byte by byte gives another result")
  let known = HeaderCache<HTTP1Head>()
  for _ in 0..<3 { check(parse([input], known) == whole, "the header cache changes the result") }
  // HTTP/2 output depends on timing: for example, a pending WINDOW_UPDATE is dropped on close. The http2 target covers
  // these inputs.
  if input.starts(with: http2Preface) { return }

  let together = FuzzConnection(limits: smallLimits)
  let apart = FuzzConnection(limits: smallLimits)
  // The two connections may have been created in different seconds.
  if together.date != apart.date { return }
  let answer = together.run([input])
  check(apart.run(chunks) == answer, "responses depend on chunk boundaries")
  check(together.seen == apart.seen, "requests depend on chunk boundaries")
  check(together.seen.count <= whole.requests, "the handler saw a request that the parser did not")
}

let smallLimits = {
  var limits = TransportLimits()
  limits.requestLineBytesMax = 256
  limits.headBytesMax = 1024
  limits.headFieldsMax = 16
  limits.bodyBytesMax = 512
  limits.pipelinedMax = 4
  return limits
}()

/// Splits the input into chunks of 1 to 64 bytes.
func splitIntoChunks(_ input: [UInt8], seed: UInt8) -> [[UInt8]] {
  var state = UInt32(seed) &* 2_654_435_761 | 1
  var chunks: [[UInt8]] = []
  var start = 0
  while start < input.count {
    state ^= state << 13
    state ^= state >> 17
    state ^= state << 5
    let end = min(input.count, start + 1 + Int(state >> 8) % (1 << Int(seed % 7)))
    chunks.append(Array(input[start..<end]))
    start = end
  }
  return chunks
}

private struct Parsed: Equatable {
  var requests = 0
  /// Stored as bytes, because a chunk boundary can split a UTF-8 character.
  var trace: [UInt8] = []
  var isMidRequest = false

  mutating func note(_ text: String) { trace += Array(text.utf8) }
}

/// Feeds a parser as a session does: unconsumed bytes are passed again with the next chunk.
private func parse(_ chunks: [[UInt8]], _ known: HeaderCache<HTTP1Head>? = nil) -> Parsed {
  var parser = HTTP1Parser(limits: smallLimits, isTLS: false)
  var parsed = Parsed()
  var held: [UInt8] = []
  var bodyBytes = 0
  feeding: for chunk in chunks {
    held += chunk
    var position = 0
    var steps = 0
    while true {
      let before = position
      let event = held.withUnsafeBytes { bytes in
        guard let known else { return parser.next(in: bytes, at: &position) }
        return parser.next(in: bytes, at: &position, known: known)
      }
      check(position >= before && position <= held.count, "more was consumed than there is")
      steps += 1
      check(steps <= 2 * held.count + 4, "it makes no progress")
      if case .needsMore = event { break }
      switch event {
      case .needsMore: break
      case .head(let head):
        bodyBytes = 0
        parsed.requests += 1
        let request = head.request
        check(request.headers.fields.count <= smallLimits.headFieldsMax, "too many headers")
        parsed.note("\(request.method) \(request.path) \(request.query ?? "-") ")
        parsed.note("\(request.authority) \(head.framing) \(head.keepsAlive)")
        for field in request.headers.fields { parsed.note("\n\(field.name): \(field.value)") }
        parsed.note("\n")
      case .body(let range):
        check(range.upperBound <= held.count && !range.isEmpty, "a body outside its bytes")
        bodyBytes += range.count
        check(bodyBytes <= smallLimits.bodyBytesMax, "a body over the limit")
        parsed.trace += held[range]
      case .end: parsed.note("\nend\n")
      case .failed(let problem):
        parsed.note("\(problem)")
        guard case .failed(problem) = held.withUnsafeBytes({ parser.next(in: $0, at: &position) })
        else { fatalError("the parser continued after an error") }
        return parsed
      }
    }
    held.removeFirst(position)
    check(held.count <= smallLimits.headBytesMax + 2, "buffered bytes exceed the header limit")
  }
  parsed.isMidRequest = parser.isMidRequest || !held.isEmpty
  return parsed
}
