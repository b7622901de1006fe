// Checks that the fast paths of an append produce the same frames and errors as the general path.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import GatewayRecords
@testable import HTTPTransport

@Suite struct AppendFastPathTests {
  private static let envelope = "application/vnd.millrace.records+json"

  private func stream(shards: Int) -> Stream {
    ScriptedLog(ManualExecutor()).makeStream(shards: shards)
  }

  /// The result of parsing a body: one frame for each affected shard, or an error.
  private enum Outcome: Equatable {
    case frames([Int: ByteBuffer])
    case rejected(String)

    init(_ read: () throws(Problem) -> [(shard: Shard, draft: FrameDraft)]) {
      do throws(Problem) {
        let drafts = try read().map { ($0.shard.index, $0.draft.sealedAtZero.bytes) }
        self = .frames(Dictionary(uniqueKeysWithValues: drafts))
      } catch {
        self = .rejected(String(buffer: error.document(requestID: "r")))
      }
    }

    /// Checks that each frame is valid for storage.
    func check() throws {
      guard case .frames(let frames) = self else { return }
      for frame in frames.values { _ = try Frame(checking: frame) }
    }

    var isRejected: Bool { if case .rejected = self { true } else { false } }
  }

  /// Parses a body with the general path.
  private func read(
    _ body: String, _ type: String, key: String? = nil, keyPointer: String? = nil,
    isSplit: Bool = false,
    extras: FrameExtras = .none, limits: RequestLimits = RequestLimits(), to stream: Stream
  ) -> Outcome {
    Outcome { () throws(Problem) in
      var headers = try AppendHeaders(Headers([("content-type", type)]))
      headers.key = key
      let reader = AppendBody(
        format: try AppendFormat(headers, ByteBuffer(string: body)), headers: headers,
        keyPointer: keyPointer.flatMap { JSONPointer($0) }, isSplit: isSplit, limits: limits)
      var partitioner = RecordPartitioner(
        stream, defaultShard: stream.shards[0], isFixed: false, extras: extras, limits: limits,
        bytesHint: body.utf8.count)
      try ByteBuffer(string: body).withUnsafeReadableBytes { bytes throws(Problem) in
        try reader.read(bytes, into: &partitioner)
      }
      return partitioner.finish()
    }
  }

  /// Generates realistic whitespace, with line breaks between tokens where they are allowed.
  private func spread(_ json: String, _ random: inout Random) -> String {
    let spaces = ["", "", " ", "\n", "\r\n", "\t"]
    return random.element(of: spaces) + json + random.element(of: spaces)
  }

  @Test(arguments: seeds()) func `the fast path for one JSON value matches the general path`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let stream = stream(shards: 1)
    var limits = RequestLimits()
    limits.recordBytesMax = 400
    let pool = FramePool()
    var rejected = 0
    for _ in 0..<60 {
      let value = random.oneIn(4) ? "[\(random.value()),\r\n \(random.value())]" : random.value()
      var body = spread(value, &random)
      switch random.below(8) {
      case 0: body = String(body.unicodeScalars.dropLast())
      case 1: body += random.element(of: ["}", ",", "1", "\n2"])
      case 2: body = "\"\(String(repeating: "x", count: 396 + random.below(5)))\""
      default: break
      }
      let extras = random.extras()
      let key = random.element(of: [nil, nil, "", "k", "Zoë", String(repeating: "k", count: 200)])
      let short = Outcome { () throws(Problem) in
        let draft = try AppendTarget.singleValueDraft(
          ByteBuffer(string: body), key: key, extras, limits, pool: pool)
        return [(stream.shards[0], draft)]
      }
      let general = read(
        body, "application/json", key: key, extras: extras, limits: limits, to: stream)
      #expect(short == general, "\(body)")
      try short.check()
      if short.isRejected { rejected += 1 }
    }
    #expect(rejected < 60)
  }

  /// A retry after an upgrade must match the digest that the earlier release stored.
  @Test func `the digest of a request never changes`() throws {
    let headers = try AppendHeaders(
      Headers([
        ("record-header-a", ""), ("record-key", "Zoë"), ("idempotency-key", "i"),
        ("content-type", "application/json"),
      ]))
    let extras = try headers.extras(
      for: ByteBuffer(string: #"{"a":1}"#), keyPointer: nil, shard: 3, RequestLimits())
    #expect(extras.digest == BodyDigest(high: 0xed1582cc887da015, low: 0xaa1798461022ed41))
  }

  @Test(arguments: seeds()) func `NDJSON gives the same records regardless of its layout`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let stream = stream(shards: 2)
    for _ in 0..<30 {
      let count = random.oneIn(8) ? 1 + random.below(100) : 1 + random.below(4)
      let values = (0..<count).map { _ in random.value() }
      let ndjson = "application/x-ndjson"
      // This body already has the layout of a frame. The last line feed is optional.
      let body = values.joined(separator: "\n") + random.element(of: ["\n", ""])
      let verbatim = read(body, ndjson, to: stream)
      try verbatim.check()
      #expect(!verbatim.isRejected)
      // A blank line forces the path that copies each line separately.
      #expect(read("\n" + body, ndjson, to: stream) == verbatim, "\(body)")
      let loose = values.map { " \($0)" + random.element(of: ["\n", "\r\n", "\t\n", "\n\n"]) }
      #expect(read(loose.joined(), ndjson, to: stream) == verbatim, "\(body)")
      for comma in [",", ",\n"] {
        let records = values.map { "{\"value\":\($0)}" }.joined(separator: comma)
        let envelope = read("{\"records\":[\(records)]}", Self.envelope, to: stream)
        #expect(envelope == verbatim, "\(body)")
        let array = "[" + values.joined(separator: comma) + "]"
        let split = read(array, "application/json", isSplit: true, to: stream)
        #expect(split == verbatim, "\(body)")
      }
    }
  }

  @Test(arguments: seeds()) func `extracted keys behave like explicit keys`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let stream = stream(shards: 1 + random.below(5))
    for _ in 0..<30 {
      let keys = (0...random.below(6)).map { _ in
        random.oneIn(4) ? "\(random.below(1000))" : random.jsonString()
      }
      let values = keys.map { "{\"n\":\(random.below(9)),\"k\":\($0)}" }
      let lines = read(
        values.joined(separator: "\n"), "application/x-ndjson", keyPointer: "/k", to: stream)
      let records = zip(keys, values).map { key, value in
        "{\"key\":\(key.first == "\"" ? key : "\"\(key)\""),\"value\":\(value)}"
      }
      let body = "{\"records\":[\(records.joined(separator: ","))]}"
      #expect(lines == read(body, Self.envelope, to: stream), "\(body)")
      try lines.check()
      #expect(!lines.isRejected)
    }
  }

  // MARK: Headers

  @Test(arguments: seeds()) func `all spellings of a content type are equivalent`(seed: UInt64)
    throws
  {
    var random = Random(seed: seed)
    let types = [
      "application/json", "application/x-ndjson", Self.envelope, "application/cloudevents+json",
      "application/cloudevents-batch+json", "text/plain", "application/jsonx", "application",
    ]
    for type in types {
      for others in [[], [("ce-id", "1")]] as [[(name: String, value: String)]] {
        let plain = try AppendHeaders(Headers([("content-type", type)] + others))
        for _ in 0..<5 {
          let letters = type.map { random.oneIn(3) ? $0.uppercased() : String($0) }.joined()
          let spelt =
            random.element(of: ["", " "]) + letters
            + random.element(of: ["", " ", ";", "; charset=utf-8", ";q=\"a;b\""])
          let headers = try AppendHeaders(Headers(others + [("content-type", spelt)]))
          let body = ByteBuffer()
          let (found, target) = (try? AppendFormat(headers, body), try? AppendFormat(plain, body))
          #expect(found == target, "\(spelt)")
        }
      }
    }
  }

  @Test(arguments: seeds()) func `header lookup by length matches lookup by name`(seed: UInt64)
    throws
  {
    let known: [(String, KeyPath<AppendHeaders, String?>)] = [
      ("if-match", \.ifMatch), ("record-key", \.key), ("producer-id", \.producerID),
      ("content-type", \.contentType), ("producer-seq", \.producerSequence),
      ("producer-epoch", \.producerEpoch), ("idempotency-key", \.idempotencyKey),
      ("content-encoding", \.contentEncoding),
    ]
    var random = Random(seed: seed)
    var fields: [(name: String, value: String)] = []
    for (name, _) in known {
      if random.oneIn(2) { fields.append((name, "\(random.below(1000))")) }
      // A different name with the same length.
      if random.oneIn(2) { fields.append(("x" + name.dropFirst(), "other")) }
    }
    fields.shuffle(using: &random)
    let headers = try AppendHeaders(Headers(fields))
    for (name, path) in known {
      #expect(headers[keyPath: path] == fields.first { $0.name == name }?.value, "\(name)")
    }
  }

  // MARK: The response

  @Test(arguments: seeds()) func `the hand-written append response matches the JSON encoder`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for count in [1, 1, 2, 3, 64] {
      let ranges = (0..<count).map { _ in
        let start = Offset(random.anySize() >> 2)
        return (shard: random.below(1 << random.below(20)), offsets: start..<(start + 1))
      }
      let (appended, isDuplicate) = (Int(random.anySize() >> 2), random.oneIn(2))
      let text = AppendResponse.text(
        count: appended, isDuplicate: isDuplicate, ranges, ByteBufferAllocator())
      let tree = JSONValue.members([
        "appended": .integer(Int64(appended)), "duplicate": .bool(isDuplicate),
        "ranges": .array(
          ranges.map { shard, offsets in
            .members([
              "shard": .integer(Int64(shard)), "start": .string("\(offsets.lowerBound)"),
              "end": .string("\(offsets.upperBound)"),
            ])
          }),
      ])
      #expect(String(buffer: text) == tree.text() + "\n")
    }
  }
}
