// Chooses the repair for a copy that differs from its input.
import Engine
import IO
import Wire

struct CopyRepair {
  typealias Advice = (next: String, action: ProblemAction)

  let connector: Connector
  let settings: ConnectorSettings
  let engine: Engine
  private let sourceResendsRows: Bool

  init?(_ connector: Connector, _ engine: Engine, sourceResendsRows: Bool = false) {
    guard let settings = ConnectorSettings(connector.spec.settings) else { return nil }
    (self.connector, self.settings, self.engine) = (connector, settings, engine)
    self.sourceResendsRows = sourceResendsRows
  }

  private var streams: [Stream] { connector.spec.streams.compactMap(engine.stream(of:)) }
  private var mode: SinkPlan.Mode? {
    if case .sink(let plan) = settings.work { plan.mode } else { nil }
  }

  func command(_ name: String, _ flags: String = "") -> String {
    "`millrace connectors \(name) \(connector.name)\(flags)`"
  }

  var dismissal: Advice {
    ("To accept the difference, run \(command("dismiss")).", .dismiss(connector: connector.name))
  }

  /// - Parameter cause: Nil if records were trimmed before the destination received them.
  func advice(for cause: CopyDifference.Cause?) -> Advice {
    let repair: Advice? =
      switch cause {
      case .sourceGap: refresh
      case .trimmedKeys: reloadOfCopies
      case .lasting: nil
      case .displaced: reload(replacing: false)
      case .versions: deduplication
      case .settings, .surplus, .edited: reload(replacing: true)
      case .table, nil: reload(replacing: mode != .append)
      }
    if repair == nil, cause == .table || cause == .edited || cause == .displaced {
      return (
        "To load the rows whose records the stream still has, run \(command("reset")). "
          + dismissal.next,
        .reset(connector: connector.name)
      )
    }
    guard let repair else {
      return (
        "If a setting is the cause, correct it and reset the connector. " + dismissal.next,
        dismissal.action
      )
    }
    return ("\(repair.next) \(dismissal.next)", repair.action)
  }

  /// Has a source send all rows again and delete the others. Nil if a stream has other writers.
  var refresh: Advice? {
    guard case .source(var wanted) = settings.work, wanted.count == streams.count,
      streams.allSatisfy({ engine.writerCount(of: $0) == 1 })
    else { return nil }
    for index in wanted.indices where wanted[index].syncMode != .fullRefresh {
      wanted[index].isMirrored = true
    }
    let needsMirror = streams.contains { $0.table == nil }
    return (
      "To read all rows again and delete those that have vanished, "
        + (needsMirror ? "set \"mirror\":true for the source's streams and " : "")
        + "run \(command("reset", needsMirror ? " --force" : "")).",
      .refresh(source: connector.name, wanted)
    )
  }

  /// Without a primary key, the only action is a dismissal.
  private var deduplication: Advice? {
    guard case .sink(let plan) = settings.work else { return nil }
    return (
      "To keep only the current rows, set the mode append_dedup with a primary_key, and run "
        + "\(command("reset", " --replace")).",
      plan.primaryKey.isEmpty ? dismissal.action : .deduplicate(connector: connector.name)
    )
  }

  private func reload(replacing: Bool) -> Advice? {
    // The copy may have the only remaining rows of an incomplete table.
    guard let stream = streams.first, !replacing || stream.table?.spec.isCompleteTable != false
    else { return nil }
    let action = ProblemAction.reset(connector: connector.name, replacing: replacing)
    let next =
      replacing
      ? "To replace all rows of the table, run \(command("reset", " --replace"))."
      : "To load the missing rows, run \(command("reset"))."
    if mode == .overwrite || stream.rows != nil && mode != .append
      || stream.shards.allSatisfy({ $0.earliest == .zero })
    {
      return (next, action)
    }
    // Other sources may not send all rows again, or may share their stream with clients.
    guard mode == .appendDedup, let source = engine.connectors(that: .write, stream).first,
      sourceResendsRows,
      let refresh = CopyRepair(source, engine)?.refresh
    else { return nil }
    return ("\(refresh.next) \(next)", refresh.action.followed(by: action))
  }

  /// The mirrored streams have all current rows, so a copy that starts over has no others.
  private var reloadOfCopies: Advice? {
    guard case .source(let wanted) = settings.work else { return nil }
    var actions: [ProblemAction] = []
    for stream in streams
    where wanted.contains(where: { $0.isMirrored && $0.stream == stream.name }) {
      for sink in engine.connectors(that: .read, stream)
      where CopyRepair(sink, engine)?.mode == .appendDedup {
        actions.append(.reset(connector: sink.name, replacing: true))
      }
      for view in engine.queries(using: stream)
      where view.kind == .view
        && view.spec.settings["tables"]?.asTexts?.contains(stream.name) == true
      {
        actions.append(.reset(view, creating: []))
      }
    }
    return (
      "Before retention removes the latest refresh, reset the views over these tables, and reset "
        + "their destinations with --replace.",
      actions.reversed().reduce(dismissal.action) { $1.followed(by: $0) }
    )
  }
}
