// Decides where a sink's run starts, and builds its input and catalog.
import Engine
import NIOCore
import Wire

/// The tails of `stream` must be current.
struct SinkStart {
  let connector: Connector
  let plan: SinkPlan
  let settings: ConnectorSettings
  let stream: Stream
  let specification: Specification?
  let services: RunServices
  let log: ConnectorLog
  /// Nil for the first run, and for the first one after a reset.
  let stored: SinkPosition?

  var keepsTables: Bool { specification?.keepsTables == true }
  /// Whether a run from the beginning writes the current rows first. `append` writes a table's history instead.
  private var readsRows: Bool { stream.view != nil || stream.table != nil && plan.mode != .append }
  private var tails: [Offset] { stream.shards.map(\.tail) }

  /// A cursor beyond all records carries the ID of the last restore.
  private var history: UInt64 {
    stream.restores.cursor(incarnation: stream.incarnation, place: .shard(0, Offset(.max)))
      .incarnation
  }

  /// Whether each record key is known to identify one row.
  private var isTable: Bool {
    stream.rows != nil
      || services.engine.queries(using: stream).contains {
        $0.spec.into == stream.use
          && $0.spec.settings["tables"]?.asTexts?.contains($0.spec.inputs[0].stream.name) == true
      }
  }

  private var isMirrored: Bool {
    services.engine.connectors(that: .write, stream).contains { source in
      guard case .source(let wanted)? = ConnectorSettings(source.spec.settings)?.work else {
        return false
      }
      return wanted.contains { $0.isMirrored && $0.stream == stream.name }
    }
  }

  private var fingerprint: String {
    var members = plan.document.asObject ?? [:]
    (members["schema"], members["dead_letter"], members["stream"]) = (.none, .none, .none)
    return String(KeyHash.xxh64(JSONValue.object(members).text()))
  }

  /// Returns nil if an overwritten table is up to date.
  /// - Parameter discarded: The position before the reset, if `stored` is nil because of one.
  func position(discarded: SinkPosition?) -> SinkPosition? {
    var position = stored ?? SinkPosition()
    if stored == nil {
      // A generation must differ from that of the rows which it replaces.
      position.isReplacing = settings.replacesRows || plan.mode == .overwrite
      if position.isReplacing { position.generation += Int64(settings.generation) << 32 }
      if !position.isReplacing {
        if let discarded { inherit(from: discarded, into: &position) }
        noteChanges(since: discarded ?? SinkPosition(), in: &position)
      }
    } else if plan.mode == .overwrite {
      let isUnchanged =
        position.restarts == settings.restarts && position.history ?? history == history
      if position.isComplete, isUnchanged, position.stream?.offsets == tails { return nil }
      // Other programs may empty the table at the start of every run, and a view's rows can have changed.
      if position.isComplete || !isUnchanged || !keepsTables || readsRows {
        (position.stream, position.columns) = (nil, nil)
        position.differences.removeAll { $0.cause != .versions }
        (position.missedAt, position.droppedAt) = (nil, nil)
        position.generation += 1
      }
      position.isReplacing = true
    } else if let stored {
      noteChanges(since: stored, in: &position)
    }
    let earlier = stored ?? discarded
    position.isChangeStream =
      earlier?.isChangeStream == true && earlier?.stream?.incarnation == stream.incarnation
      || isMirrored || isTable && stream.rows == nil && plan.mode == .overwrite
    if plan.mode == .overwrite, stream.table != nil { position.isChangeStream = false }
    if plan.mode != .overwrite || !position.isChangeStream {
      position.differences.removeAll { $0.cause == .versions }
    }
    let hasColumns = plan.schema["properties"]?.asObject?.isEmpty == false
    let needsColumns = !hasColumns && specification?.findsColumns != true
    position.columns = needsColumns ? position.columns ?? RecordColumns() : nil
    (position.isComplete, position.restarts, position.fingerprint) = (
      false, settings.restarts, fingerprint
    )
    if position.stream?.incarnation != stream.incarnation { startOver(&position) }
    position.history = history
    for (shard, was) in position.stream?.cut(to: tails) ?? [] {
      log.write(
        .warn,
        "Shard \(shard) of the stream has lost its most recent records: it ends at offset "
          + "\(stream.shards[shard].tail), but was already read up to \(was). Resuming from the "
          + "end of the shard.")
    }
    return position
  }

  /// Keeps the findings that loading the input again does not resolve.
  private func inherit(from discarded: SinkPosition, into position: inout SinkPosition) {
    position.differences = discarded.differences.filter(\.cause.needsReplacement)
    if discarded.isReplacing {
      let message = "A replacement was not completed, so the table still has its earlier rows."
      position.differences.note(CopyDifference(.surplus, message, at: services.clock.now))
    }
    // The current rows of a view do not show which rows its trimmed changes have deleted.
    guard readsRows, let read = discarded.stream, read.incarnation == stream.incarnation
    else { return }
    let hasMissed = zip(read.offsets, stream.shards).contains { $0 < $1.earliest }
    position.missedAt = hasMissed ? services.clock.now : discarded.missedAt
  }

  /// Notes the changes of the settings and the stream that invalidate the rows written up to `earlier`.
  private func noteChanges(since earlier: SinkPosition, in position: inout SinkPosition) {
    // Rows can be written before any is confirmed.
    if earlier.fingerprint ?? fingerprint != fingerprint,
      earlier.stream?.offsets.contains(where: { $0 > .zero }) == true
        || keepsTables && tails.contains(where: { $0 > .zero })
    {
      let message = "The filter, mode, key or target changed after records had been exported."
      position.differences.note(CopyDifference(.settings, message, at: services.clock.now))
    }
    // Restores and connectors take their IDs from one increasing sequence.
    let wasRestored =
      earlier.history.map { $0 != history }
      ?? (!stream.restores.isEmpty && connector.incarnation < history)
    if let read = earlier.stream, read.incarnation != stream.incarnation {
      noteSurplus("The connector read another stream before", in: &position)
    } else if zip(earlier.stream?.offsets ?? [], tails).contains(where: { $0 > $1 }) {
      noteSurplus("The stream has lost its most recent records", in: &position)
    } else if wasRestored {
      noteSurplus("The server's data was restored or copied", in: &position)
    }
  }

  private func noteSurplus(_ reason: String, in position: inout SinkPosition) {
    guard plan.mode == .appendDedup else { return }
    let message = "\(reason), so the table can have rows that its input does not have."
    position.differences.note(CopyDifference(.surplus, message, at: services.clock.now))
  }

  private func startOver(_ position: inout SinkPosition) {
    let earliest = stream.shards.map(\.earliest)
    let removed = earliest.reduce(0) { $0 + $1.distance(from: .zero) }
    let keepsEarlierRows = settings.generation > 0 && !position.isReplacing
    position.stream = StreamPosition(incarnation: stream.incarnation, offsets: earliest)
    (position.confirmedMilliseconds, position.removesUnmatched, position.snapshotAt) = (
      0, true, nil
    )
    if readsRows, plan.mode != .append || removed > 0 && !keepsEarlierRows {
      position.snapshotAt = services.clock.now
      // After a reset, the table can have rows that the retained changes delete.
      if !keepsEarlierRows { position.stream?.offsets = tails }
    } else if removed > 0 {
      log.write(
        .warn,
        "The first \(removed) records of the stream were removed by retention before they were "
          + "read.")
      if keepsEarlierRows || plan.mode == .appendDedup && !position.isReplacing {
        position.missedAt = services.clock.now
      }
    }
  }

  func input(at position: SinkPosition, queries: Queries?) -> SinkInput {
    guard let start = position.stream else { preconditionFailure("the position has no offsets") }
    let removesAll = stream.view != nil || position.removesUnmatched && keepsTables
    let filter = SinkFilter(
      plan, of: stream, removal: plan.keepsUnmatched ? .none : removesAll ? .all : .changeRecords,
      sendsDeletes: keepsTables, deletesByRecordKey: isTable && position.removesUnmatched, services)
    let snapshot = position.snapshotAt.map {
      [view = stream.rows, executor = services.executor] time in
      SinkInput.Snapshot(at: time, endsInput: plan.mode == .overwrite) { after, reply in
        guard let view, let queries else { return reply(nil) }
        let request = RowsRequest(.page(after: after, rowsMax: 10_000, bytesMax: 1 << 20))
        let reply = Confined(reply, to: executor)
        // The rows of a table follow its stream, whose tails are the sink's position.
        let fresh = view.kind == .table && after == nil
        queries.rows(of: view, request, fresh: fresh, on: executor) { result in
          // Later changes would not bring an older page up to date.
          guard let page = try? result.get(), page.includes(start.offsets) else {
            return reply.value(nil)
          }
          reply.value((page.rows, page.hasMore))
        }
      }
    }
    return SinkInput(stream, at: start, snapshot: snapshot, filter: filter, services)
  }

  func catalog(at position: SinkPosition, sync: Int64) -> ConfiguredCatalog {
    var (plan, catalog) = (plan, ConfiguredCatalog())
    if let columns = position.columns { plan.schema = columns.schema(key: plan.primaryKey) }
    catalog.add(
      plan, hasCursor: plan.needsCursor(keepsTables: keepsTables), generation: position.generation,
      keepsOlder: !position.isReplacing, sync: sync)
    guard keepsTables else { return catalog }
    var members: JSONObject = [
      "origin": .string(String(stream.createdAt.milliseconds)), "shards": .int(stream.shards.count),
      "rejects": .bool(plan.deadLetter != nil), "restore": .string(String(history)),
      "keeps_versions": .bool(plan.hasHistoryKey),
      "ends_at_tail": .bool(settings.schedule != .continuous),
    ]
    let hasSkippedNothing =
      stored == nil || position.snapshotAt != nil
      || position.stream?.offsets.allSatisfy { $0 == .zero } == true
    if hasSkippedNothing, position.differences.contains(where: \.cause.needsReplacement) {
      members["reports_empty"] = true
    }
    if let time = position.confirmedMilliseconds {
      members["confirmed_at"] = .some(time == 0 ? .null : .integer(time))
    }
    if isTable {
      members["table"] = .string("\(stream.incarnation)-\(connector.createdAt.milliseconds)")
    }
    if stream.rows != nil || stream.spec.columns != nil {
      let declared = plan.filter?.projection == nil ? stream.columns?.properties : nil
      members["columns"] = .object(declared ?? [:])
    }
    catalog.extend(0, with: members)
    return catalog
  }
}
