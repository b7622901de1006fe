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
  var marks: MarkRequest?

  struct Answer: Sendable {
    var progress = SourceProgress()
    var mark: CommitMark?
  }

  var encoded: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.prefix)
    let request: JSONValue? = marks.map {
      [
        "view": $0.view.map { .string(String($0)) } ?? .null, "after": .integer($0.after),
        "views": .texts($0.views.ordered().map { String($0) }),
      ]
    }
    let document: JSONValue = [
      "connector": .string(connector), "marks": request ?? .null,
      "streams": .object(JSONObject(streams.map { ($0.name, .string(String($0.incarnation))) })),
    ]
    document.write(into: &buffer)
    return buffer
  }

  static func encode(_ answer: Answer) -> ByteBuffer {
    func encode(_ ends: [UInt64: [Offset]]) -> JSONValue {
      let members = ends.ordered { $0.key < $1.key }
      return .object(JSONObject(members.map { (String($0), .texts($1.map(\.description))) }))
    }
    let mark: JSONValue? = answer.mark.map {
      [
        "id": .integer($0.id), "ends": encode($0.ends),
        "views": .texts($0.views.ordered().map { String($0) }),
      ]
    }
    let document: JSONValue = [
      "stopped": .bool(answer.progress.isStopped), "ends": encode(answer.progress.ends),
      "mark": mark ?? .null,
    ]
    return ByteBuffer(string: document.text())
  }

  static func decodeAnswer(_ response: ByteBuffer) -> Answer {
    func ends(in value: JSONValue) -> [UInt64: [Offset]] {
      let members = (value["ends"]?.asObject ?? [:]).map { name, offsets in
        (UInt64(name) ?? 0, (offsets.asTexts ?? []).map { Offset(UInt64($0) ?? 0) })
      }
      return Dictionary(members) { $1 }
    }
    guard let document = try? JSONValue.parse(response) else { return Answer() }
    var answer = Answer(progress: SourceProgress(isStopped: document["stopped"] == true))
    answer.progress.ends = ends(in: document)
    if let mark = document["mark"], let id = mark["id"]?.asInteger {
      answer.mark = CommitMark(id: id, ends: ends(in: mark), views: views(in: mark))
    }
    return answer
  }

  private static func views(in value: JSONValue) -> Set<UInt64> {
    Set((value["views"]?.asTexts ?? []).compactMap { UInt64($0) })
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
    guard let request = document["marks"], let after = request["after"]?.asInteger else { return }
    marks = MarkRequest(
      view: request["view"]?.asString.flatMap { UInt64($0) }, after: after,
      views: Self.views(in: request))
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
    ask(source, SourceCall(connector: source.name, streams: streams), on: executor) {
      reply($0.progress)
    }
  }

  /// Replies on `executor`. See `CommitMarks.answer`.
  /// - Parameter streams: Those of a new mark.
  func mark(
    of source: Connector, in streams: [ConnectorSpec.Use], _ request: MarkRequest,
    on executor: any Executor, reply: @escaping @Sendable (CommitMark?) -> Void
  ) {
    let call = SourceCall(connector: source.name, streams: streams, marks: request)
    ask(source, call, on: executor) { reply($0.mark) }
  }

  private func ask(
    _ source: Connector, _ call: SourceCall, on executor: any Executor,
    reply: @escaping @Sendable (SourceCall.Answer) -> Void
  ) {
    guard case .node(let node) = engine.home(of: source.journal) else {
      return answer(call) { answer in executor.execute { reply(answer) } }
    }
    engine.callQueries(on: node, call.encoded, within: .seconds(2), on: executor) {
      reply((try? SourceCall.decodeAnswer($0.get())) ?? SourceCall.Answer())
    }
  }

  /// Replies on any thread.
  func answer(_ call: SourceCall, reply: @escaping @Sendable (SourceCall.Answer) -> Void) {
    guard let provider = sourceProgressProvider.withLock({ $0 }) else {
      return reply(SourceCall.Answer(progress: call.anywhere))
    }
    guard let connector = engine.connector(named: call.connector) else {
      return reply(SourceCall.Answer())
    }
    provider(connector, call.streams.compactMap(engine.stream(of:))) { [self] progress in
      var answer = SourceCall.Answer(progress: progress ?? SourceProgress())
      let ends = answer.progress.ends.count == call.streams.count ? answer.progress.ends : nil
      answer.mark = call.marks.flatMap {
        commitMarks.answer($0, of: connector.incarnation, at: ends, now: services.clock.now)
      }
      reply(answer)
    }
  }
}
