// Asks a source connector for its progress, on whichever node runs it.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// The messages are JSON, so that a later version can add fields.
struct SourceCall {
  /// Takes the place of the incarnation in a `RowsCall`, which is never this high.
  private static let prefix = UInt64.max

  var connector: String
  var streams: [ConnectorSpec.Use]

  var encoded: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.prefix)
    let document: JSONValue = [
      "connector": .string(connector),
      "streams": .object(JSONObject(streams.map { ($0.name, .string(String($0.incarnation))) })),
    ]
    document.write(into: &buffer)
    return buffer
  }

  static func encode(_ progress: SourceProgress?) -> ByteBuffer {
    var ends = JSONObject()
    for (incarnation, offsets) in progress?.ends.ordered(by: { $0.key < $1.key }) ?? [] {
      ends[String(incarnation)] = .texts(offsets.map(\.description))
    }
    let document: JSONValue = [
      "stopped": .bool(progress?.isStopped == true), "ends": .object(ends),
    ]
    return ByteBuffer(string: document.text())
  }

  func decodeResult(_ response: ByteBuffer) -> SourceProgress {
    guard let document = try? JSONValue.parse(response) else { return SourceProgress() }
    var progress = SourceProgress(isStopped: document["stopped"] == true)
    for (name, offsets) in document["ends"]?.asObject ?? [:] {
      progress.ends[UInt64(name) ?? 0] = offsets.asTexts?.map { Offset(UInt64($0) ?? 0) }
    }
    return progress
  }

  var anywhere: SourceProgress {
    var progress = SourceProgress()
    for stream in streams { progress.ends[stream.incarnation] = [] }
    return progress
  }
}

extension SourceCall {
  init?(_ message: ByteBuffer) {
    var buffer = message
    guard buffer.readInteger() == Self.prefix, let document = try? JSONValue.parse(buffer),
      let name = document["connector"]?.asString, let streams = document["streams"]?.asObject
    else { return nil }
    let uses = streams.map {
      ConnectorSpec.Use(name: $0, incarnation: $1.asString.flatMap { UInt64($0) } ?? 0)
    }
    self.init(connector: name, streams: uses)
  }
}

extension Queries {
  /// Replies on any thread, with nil if the connector does not run on this node or has not read its journal.
  package typealias SourceProgressProvider =
    @Sendable (Connector, [Stream], _ reply: @escaping @Sendable (SourceProgress?) -> Void) -> Void

  package func provideSourceProgress(_ provider: @escaping SourceProgressProvider) {
    sourceProgressProvider.withLock { $0 = provider }
  }

  /// Replies on `executor`. If the source cannot be reached, the progress has no ends.
  func progress(
    of source: Connector, in streams: [ConnectorSpec.Use], on executor: any Executor,
    reply: @escaping @Sendable (SourceProgress) -> Void
  ) {
    let call = SourceCall(connector: source.name, streams: streams)
    guard case .node(let node) = engine.home(of: source.journal) else {
      return answer(call) { progress in executor.execute { reply(progress ?? SourceProgress()) } }
    }
    engine.callQueries(on: node, call.encoded, within: .seconds(2), on: executor) {
      reply((try? call.decodeResult($0.get())) ?? SourceProgress())
    }
  }

  /// Replies on any thread.
  func answer(_ call: SourceCall, reply: @escaping @Sendable (SourceProgress?) -> Void) {
    guard let provider = sourceProgressProvider.withLock({ $0 }) else {
      return reply(call.anywhere)
    }
    guard let connector = engine.connector(named: call.connector) else { return reply(nil) }
    provider(connector, call.streams.compactMap(engine.stream(of:)), reply)
  }
}
