// The position that a query or view commits with each step, and its JSON form in the journal.
import EngineCore
import NIOCore
import Wire

package struct QueryCounts: Equatable, Sendable {
  package var recordsIn = 0
  package var recordsOut = 0
  /// Indexed by `RejectedRecord.Reason.rawValue`.
  var rejections = RejectedRecord.Reason.allCases.map { _ in 0 }

  package var rejected: Int { rejections.reduce(0, +) }
  package func rejected(as reason: RejectedRecord.Reason) -> Int {
    rejections[Int(reason.rawValue)]
  }

  mutating func add(_ other: QueryCounts) {
    recordsIn += other.recordsIn
    recordsOut += other.recordsOut
    rejections = zip(rejections, other.rejections).map(+)
  }
}

extension QueryCounts {
  init(recordsIn: Int, _ result: StepResult) {
    self.init(recordsIn: recordsIn, recordsOut: result.output.count)
    for record in result.rejected { rejections[Int(record.reason.rawValue)] += 1 }
  }
}

struct QueryProgress: Equatable, Sendable {
  /// The `QuerySpec.generation` that this progress belongs to.
  var generation: UInt64
  var input: InputPosition
  var counts = QueryCounts()
  /// The number of changes that a view has appended in all generations, which is the tail of its stream.
  var changes = Offset.zero
  var state = StateLog()
  /// While a view is being reset, the key of the last row whose removal was appended.
  var clearedThrough: ByteBuffer?
  /// Whether a view's rows may have only a part of a commit or refresh that is too large for one step.
  var isPublishing = false
  /// It outlasts a reset.
  var erasure: AppliedErasure?
}

// MARK: JSON

extension QueryProgress {
  var encoded: ByteBuffer {
    func number(_ value: UInt64) -> JSONValue { .integer(Int64(value)) }
    func bytes(_ value: ByteBuffer?) -> JSONValue {
      guard let value else { return .null }
      var text = ByteBuffer()
      value.withUnsafeReadableBytes { Base64.encode($0, .standard, into: &text) }
      return .string(String(buffer: text))
    }
    let tables = input.tables.map { table in
      var object: JSONObject = ["offsets": .array(table.offsets.map { number($0.rawValue) })]
      if table.highestTimes.contains(where: { $0 != nil }) {
        object["times"] = .array(table.highestTimes.map { $0.map(JSONValue.integer) ?? .null })
      }
      if let seed = table.seed { object["seed"] = ["after": bytes(seed.after)] }
      if table.statement != 0 { object["statement"] = .integer(table.statement) }
      return JSONValue.object(object)
    }
    let all = [counts.recordsIn, counts.recordsOut] + counts.rejections
    var document: JSONObject = [
      "generation": number(generation), "inputs": .array(tables),
      "counts": .array(all.map { .integer(Int64($0)) }), "changes": number(changes.rawValue),
    ]
    if let watermark = input.watermarkMilliseconds { document["watermark"] = .integer(watermark) }
    if let stored = state.stored {
      document["state"] = [
        "start": number(stored.start.rawValue), "step": number(stored.last.offset.rawValue),
        "epoch": number(stored.last.epoch), "bytes": .integer(Int64(stored.bytes)),
        "swept_bytes": .integer(Int64(stored.sweptBytes)),
      ]
    }
    if let sweep = state.sweep {
      document["sweep"] = [
        "start": number(sweep.start.rawValue), "bytes": .integer(Int64(sweep.bytes)),
        "position": bytes(sweep.position),
      ]
    }
    if clearedThrough != nil { document["cleared"] = bytes(clearedThrough) }
    if isPublishing { document["publishing"] = true }
    if let erasure { document["erasure"] = [number(erasure.id), erasure.retraction.value] }
    return ByteBuffer(string: JSONValue.object(document).text())
  }

  private struct Unreadable: Error {}

  /// Returns nil if the document is not one that this version writes.
  init?(_ encoded: ByteBuffer) {
    guard let document = try? encoded.withUnsafeReadableBytes({ try JSONValue.parse($0) }),
      let progress = try? Self.decode(document)
    else { return nil }
    self = progress
  }

  private static func decode(_ document: JSONValue) throws -> QueryProgress {
    func need<Value>(_ value: Value?) throws -> Value {
      guard let value else { throw Unreadable() }
      return value
    }
    func number(_ value: JSONValue?) throws -> UInt64 {
      try need(value?.asInteger.flatMap(UInt64.init(exactly:)))
    }
    func bytes(_ value: JSONValue?) throws -> ByteBuffer? {
      try value?.asString.map { ByteBuffer(bytes: try need(Base64.decode($0))) }
    }
    let tables = try need(document["inputs"]?.asArray).map { table in
      let offsets = try need(table["offsets"]?.asArray).map { Offset(try number($0)) }
      let times = table["times"]?.asArray?.map(\.asInteger) ?? offsets.map { _ in nil }
      guard times.count == offsets.count else { throw Unreadable() }
      let seed = try table["seed"].map { InputPosition.Seed(after: try bytes($0["after"])) }
      return InputPosition.Table(
        offsets: offsets, highestTimes: times, seed: seed,
        statement: table["statement"]?.asInteger ?? 0)
    }
    let counts = try need(document["counts"]?.asArray).map { Int(try number($0)) }
    guard counts.count == 2 + RejectedRecord.Reason.allCases.count else { throw Unreadable() }
    let stored = try document["state"].map { state in
      StateLog.Stored(
        start: Offset(try number(state["start"])),
        last: StateMark(
          offset: Offset(try number(state["step"])), epoch: try number(state["epoch"])),
        bytes: Int(try number(state["bytes"])), sweptBytes: Int(try number(state["swept_bytes"])))
    }
    let sweep = try document["sweep"].map { sweep in
      StateLog.Sweep(
        start: Offset(try number(sweep["start"])), bytes: Int(try number(sweep["bytes"])),
        position: try bytes(sweep["position"]))
    }
    let erasure = try document["erasure"].map { erasure in
      AppliedErasure(
        id: try number(erasure[0]),
        retraction: try need(StateErasures.Retraction(try need(erasure[1]))))
    }
    return QueryProgress(
      generation: try number(document["generation"]),
      input: InputPosition(tables: tables, watermarkMilliseconds: document["watermark"]?.asInteger),
      counts: QueryCounts(
        recordsIn: counts[0], recordsOut: counts[1], rejections: Array(counts.dropFirst(2))),
      changes: Offset(try number(document["changes"])),
      state: StateLog(stored: stored, sweep: sweep), clearedThrough: try bytes(document["cleared"]),
      isPublishing: document["publishing"] == true, erasure: erasure)
  }
}

// MARK: The version of the state file

extension QueryProgress {
  /// The version that the state file has once it holds this progress.
  var version: StateVersion {
    guard let mark = state.stored?.last else {
      return StateVersion(step: 0, checkpoint: Self.checkpoint(epoch: 0, changes))
    }
    return StateVersion(
      step: Int64(mark.offset.rawValue) + 1, checkpoint: Self.checkpoint(epoch: mark.epoch, changes)
    )
  }

  /// The version of a file whose replay is in progress. Its state can be incomplete, because a sweep has not ended.
  var intermediateVersion: StateVersion {
    var version = version
    version.checkpoint.writeInteger(UInt8(1))
    return version
  }

  private static func checkpoint(epoch: UInt64, _ changes: Offset) -> ByteBuffer {
    var buffer = ByteBuffer(integer: epoch)
    buffer.writeInteger(changes.rawValue)
    return buffer
  }
}

extension StateVersion {
  /// The last group that the file contains, or nil if it is empty.
  var mark: StateMark? {
    guard step > 0 else { return nil }
    return StateMark(
      offset: Offset(UInt64(step - 1)),
      epoch: checkpoint.getInteger(at: checkpoint.readerIndex) ?? 0)
  }

  var isIntermediate: Bool { checkpoint.readableBytes > 16 }

  /// The tail of a view's stream at this version.
  var changes: Offset { Offset(checkpoint.getInteger(at: checkpoint.readerIndex + 8) ?? 0) }
}
