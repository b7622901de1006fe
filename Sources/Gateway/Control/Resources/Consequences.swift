// What a request would discard or duplicate. The request is rejected until it accepts that with `force=true`.
import IO
import Wire

struct Consequences {
  static let parameter = "force"
  private static let namesMax = 5
  /// Running queries and views get this time for the latest records before they count as behind a trim.
  private static let catchUpDelays = [0, 10, 50, 250, 1000, 2000].map(Duration.milliseconds)

  private let isAccepted: Bool
  private var sentences: [String] = []

  init(_ query: Query) throws(Problem) { isAccepted = try query.flag(Self.parameter) ?? false }

  /// False if finding the consequences can be skipped.
  var mustBeChecked: Bool { !isAccepted }

  mutating func add(_ sentence: String) { sentences.append(sentence) }

  /// - Throws: `force_required` with all consequences, so that accepting one does not accept another unseen.
  func check() throws(Problem) {
    guard mustBeChecked, !sentences.isEmpty else { return }
    throw Problem(
      .forceRequired,
      sentences.joined(separator: " ") + " Nothing was changed. To proceed anyway, add ?force=true."
    )
  }

  private static func list(_ names: [String]) -> String {
    let distinct = Set(names).sorted()
    return distinct.prefix(namesMax).joined(separator: ", ")
      + (distinct.count > namesMax ? " and \(distinct.count - namesMax) more" : "")
  }
}

extension JournaledReader {
  /// Names the reader in a sentence, if the client may see it.
  func phrase(visibleTo request: Request) -> String {
    let kind = resourceKind.rawValue
    let resource = HealthProblem.Resource.Kind(rawValue: kind).map {
      HealthProblem.Resource(kind: $0, name: name)
    }
    return resource?.isVisible(to: request.access.scopes) == true
      ? "the \(kind) \(name)" : "a \(kind)"
  }
}

extension Consequences {
  /// Adds the readers that need records before the end that is given for each shard.
  nonisolated(nonsending) mutating func addTrim(
    of stream: Stream, before ends: [(shard: Shard, offset: Offset)], _ request: Request
  ) async {
    guard mustBeChecked else { return }
    let _: CatalogError? = await request.wait {
      request.engine.refreshCatalog(on: request.executor, then: $0)
    }
    var behind: [(reader: any JournaledReader, work: PendingWork?)] = []
    for delay in Self.catchUpDelays {
      await request.wait { reply in request.executor.schedule(after: delay) { reply(()) } }
      behind = await request.wait {
        PendingWorkCall(request.engine).askReaders(of: stream, on: request.executor, reply: $0)
      }.filter { _, work in
        ends.contains { max(work.firstNeeded(in: $0.shard), $0.shard.earliest) < $0.offset }
      }
      let isCatchingUp = behind.allSatisfy { $0 is ContinuousQuery && $1?.isInProgress != false }
      if behind.isEmpty || !isCatchingUp { break }
    }
    guard !behind.isEmpty else { return }
    let names = behind.map { $0.reader.phrase(visibleTo: request) }
    add(
      "The trim would delete records that these readers have not processed, or that have failed "
        + "and can still be replayed: \(Self.list(names)). Let them catch up, and replay or "
        + "dismiss the failed records that /v1/problems lists.")
  }

  /// Adds what a reset or a rebuild could not compute again.
  nonisolated(nonsending) mutating func addNewState(
    of query: ContinuousQuery, startsAtTail: Bool, _ request: Request
  ) async throws(Problem) {
    // After a restore from the bucket, there is no state left to lose.
    guard mustBeChecked, !query.spec.needsReset else { return }
    let engine = request.engine
    try await request.refreshShards(
      query.currentInputs.flatMap { engine.stream(of: $0.stream)?.shards ?? [] },
      within: .seconds(5))
    let sql = query.spec.settings["sql"]?.asString ?? ""
    let noun = query.kind.rawValue
    let shortened = query.currentInputs.filter { input in
      guard let stream = engine.stream(of: input.stream) else { return true }
      let readsRows =
        input.isTable || input.isView && !sql.contains(stream.name + HistoryName.suffix)
      return !readsRows && zip(stream.shards, input.start).contains { $0.earliest > $1 }
    }
    if !shortened.isEmpty {
      add(
        "Records that the \(noun) has read were deleted from "
          + "\(Self.list(shortened.map(\.stream.name))), so its new state would lack them, and its "
          + "current state may be their only copy.")
    } else if startsAtTail {
      add("The \(noun) starts at the tail, so its new state would lack all records so far.")
    }
  }

  nonisolated(nonsending) mutating func addRepeatedOutput(
    of query: ContinuousQuery, _ request: Request
  ) async throws(Problem) {
    guard mustBeChecked, query.kind == .query, let output = request.engine.output(of: query)
    else { return }
    try await request.refreshShards(output.shards)
    guard output.shards.contains(where: { $0.tail > .zero }) else { return }
    add("The query would append its results to \(output.name) a second time.")
  }

  nonisolated(nonsending) mutating func addReset(
    of connector: Connector, replacesRows: Bool, _ request: Request
  ) async throws(Problem) {
    guard mustBeChecked, let settings = ConnectorSettings(connector.spec.settings) else { return }
    let plain = connector.spec.streams.compactMap(request.engine.stream(of:)).filter {
      $0.rows == nil
    }
    try await request.refreshShards(plain.flatMap(\.shards))
    guard case .sink(let plan) = settings.work else {
      let filled = plain.filter { $0.shards.contains { $0.tail > .zero } }.map(\.name)
      guard !filled.isEmpty else { return }
      return add("The source would append its records to \(Self.list(filled)) a second time.")
    }
    if replacesRows {
      let isShortened =
        plain.contains { $0.shards.contains { $0.earliest > .zero } }
        || connector.spec.streams.contains { request.engine.stream(of: $0) == nil }
      guard isShortened else { return }
      return add(
        "Records were deleted from \(plan.stream), so the destination would lose their rows.")
    }
    guard plan.mode == .append else { return }
    let connectors = try request.connectors()
    let checkpoint = try? await request.call {
      connectors.checkpoint(of: connector, on: request.executor, reply: $0)
    }
    guard checkpoint != nil || settings.lostGeneration == settings.generation else { return }
    add("The destination would receive the records of \(plan.stream) a second time.")
  }
}
