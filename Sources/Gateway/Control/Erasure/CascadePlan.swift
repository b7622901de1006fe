// Decides what a cascading erasure does in each resource, and what it has to leave to the client.
import Engine
import IO
import Wire

struct CascadePlan {
  typealias Kind = PossibleCopies.Kind

  /// The work on one stream and on the resources that use it.
  struct Step {
    var stream: Stream
    /// Whether destinations need a delete record that the stream would not get otherwise.
    var deletesInDestinations = false
    /// The stream's table, and the queries and views that read it.
    var states: [ContinuousQuery] = []
    var journals: [any CleanedJournalOwner] = []
    /// Whether a resource of this or a later step writes to the stream.
    var isInCycle = false
    /// Whether the stream belongs to a view whose rows have other keys. Its readers then only take in its changes.
    var isCorrection = false
  }

  private struct Entry {
    var type: String
    var name: String
    var action: String
  }

  private struct Need: Hashable {
    var right: Rights
    var name: String?
    var isVisible: Bool
  }

  private(set) var steps: [Step] = []
  private(set) var coverage = PossibleCopies.Coverage()
  /// The views whose rows lose the keys' data, but whose readers cannot find that data by the keys.
  private var corrected: [ContinuousQuery] = []
  private var entries: [Entry] = []
  private var needs: [Need] = []
  private let scopes: Scopes

  var documents: [JSONValue] {
    entries.map {
      ["type": .string($0.type), "name": .string($0.name), "action": .string($0.action)]
    }
  }

  /// - Throws: `forbidden` unless the client has the scope for every resource.
  nonisolated(nonsending) static func make(from root: Stream, _ request: Request)
    async throws(Problem) -> CascadePlan
  {
    try await request.catchUpWithCatalog()
    let graph = try await CascadeGraph.find(from: root, request)
    var plan = CascadePlan(scopes: request.access.scopes)
    plan.coverage.streams = Set(graph.ordered.map(\.stream.name))
    for (name, kind) in graph.sharedStreams {
      plan.leave(
        kind, name, isVisible: plan.scopes.maySee(stream: name),
        "Other resources write to this stream too, so the key can have another meaning in it. If "
          + "it does not, erase the key in this stream with cascade.")
    }
    for (index, node) in graph.ordered.enumerated() {
      // This finds out whether the stream is closed. A failure is reported when the stream is erased.
      try? await request.refreshShards(node.stream.shards)
      var deletes: [String: DestinationDeletes] = [:]
      for case let connector as Connector in node.readers {
        let connectors = try request.connectors()
        deletes[connector.name] = await request.wait {
          (reply: @escaping Request.Reply<DestinationDeletes>) in
          connectors.findDeletes(of: connector, reading: node.stream, reply: reply)
        }
      }
      let isInCycle = graph.ordered[index...].contains { later in
        later.successors.contains { $0.name == node.stream.name }
      }
      plan.add(node, deletes, isInCycle: isInCycle, request.engine)
    }
    try await plan.addCorrections(request)
    try plan.authorize()
    return plan
  }

  /// Follows the corrected views to all views downstream. Each step comes after those of the views that it reads.
  private nonisolated(nonsending) mutating func addCorrections(_ request: Request)
    async throws(Problem)
  {
    var visits = 0
    while !corrected.isEmpty {
      visits += 1
      guard visits <= CascadeGraph.resourcesMax else { throw CascadeGraph.tooLarge }
      guard let stream = request.engine.output(of: corrected.removeFirst()) else { continue }
      var step = Step(stream: stream, isCorrection: true)
      for reader in request.engine.users(that: .read, stream) {
        if let subscription = reader as? Subscription { add(subscription, to: &step) }
        guard let view = reader as? ContinuousQuery, view.kind == .view,
          view.spec.settings["tables"]?.asTexts?.contains(stream.name) == true,
          try await StateErasureCalls.plan(in: view, of: stream, request).trace == .traced
        else { continue }
        step.states.append(view)
        corrected.append(view)
        coverage.readers.insert([stream.name, view.name])
        add(view, as: .view, "Takes in the corrected rows, and replaces its earlier changes.")
      }
      steps.removeAll { $0.isCorrection && $0.stream.name == stream.name }
      steps.append(step)
    }
  }

  private init(scopes: Scopes) { self.scopes = scopes }

  private mutating func add(
    _ node: CascadeGraph.Node, _ deletes: [String: DestinationDeletes], isInCycle: Bool,
    _ engine: Engine
  ) {
    let stream = node.stream
    var step = Step(stream: stream, isInCycle: isInCycle)
    let getsDeletes = stream.view != nil || stream.acceptsDeleteRecords
    step.deletesInDestinations = stream.rows == nil && getsDeletes && deletes.values.contains(.row)
    if stream.view == nil { add(step, as: node.kind) }
    if let table = stream.table { step.states.append(table) }
    for case let source as Connector in engine.users(that: .write, stream) where source.isSource {
      step.journals.append(source)
      add(source, as: .sourceConnector, "Removes the records that remain in its journal.")
      leave(
        source, as: .sourceConnector,
        "Delete the data in the source system, or a sync can append it again. " + Self.logWarning)
    }
    for reader in node.readers {
      if let subscription = reader as? Subscription {
        add(subscription, to: &step)
      } else if let connector = reader as? Connector {
        step.journals.append(connector)
        add(connector, getsDeletes ? deletes[connector.name] ?? .nothing : .nothing)
      } else if let query = reader as? ContinuousQuery, let state = node.states[query.incarnation] {
        step.states.append(query)
        add(query, state)
        guard query.kind == .view, let output = engine.output(of: query),
          !coverage.streams.contains(query.name)
            || query.spec.erasures.historyStatement != query.statementNumber
        else { continue }
        guard state.trace != .traced else {
          corrected.append(query)
          continue
        }
        // The earlier versions of the view's changed rows are erased, whatever their keys are.
        for case let subscription as Subscription in engine.users(that: .read, output) {
          add(subscription, to: &step)
        }
      }
    }
    steps.append(step)
  }

  private static let logWarning = "The connector's log can quote records for 7 days."

  private mutating func add(_ step: Step, as kind: Kind?) {
    let name = step.stream.name
    var action = "Erases the records of the key."
    if step.stream.table != nil {
      action = "Deletes the key's row by appending null, and erases its records and its state."
    } else if step.deletesInDestinations {
      action +=
        " For the destinations, it first appends null with the key. Subscriptions and "
        + "live readers receive that record too."
    }
    let type = kind?.rawValue ?? (step.stream.table == nil ? "stream" : Kind.table.rawValue)
    entries.append(Entry(type: type, name: name, action: action))
    needs.append(Need(right: .eraseStreams, name: name, isVisible: scopes.maySee(stream: name)))
  }

  private mutating func add(_ subscription: Subscription, to step: inout Step) {
    step.journals.append(subscription)
    let isWebhook = subscription.spec.webhook != nil
    let kind: Kind = isWebhook ? .webhook : .consumer
    add(
      subscription, as: kind,
      "Removes the \(isWebhook ? "responses and " : "")failure reasons that are stored for erased "
        + "records, and for trimmed ones, whose keys are unknown.")
    leave(
      subscription, as: kind,
      isWebhook
        ? "Ask the receiver to delete the data." : "Delete the data that its consumers have stored."
    )
  }

  private mutating func add(_ connector: Connector, _ deletes: DestinationDeletes) {
    let action = "Removes the earlier entries of its journal."
    add(
      connector, as: .connector,
      deletes == .row
        ? "Deletes the key's row in the destination, whose own logs can keep it. " + action : action
    )
    guard deletes != .row else { return }
    let reason =
      deletes == .otherKey
      ? "Its primary key is not known to equal the record key."
      : "Only the included destinations delete rows, in the mode append_dedup, and only while the "
        + "stream accepts JSON."
    leave(
      connector, as: .connector,
      "Delete the data in the system that this connector writes to. \(reason) \(Self.logWarning)")
  }

  private mutating func add(_ query: ContinuousQuery, _ state: StateErasurePlan) {
    let kind: Kind = query.kind == .view ? .view : .query
    guard case .untraced(let reason) = state.trace else {
      return add(
        query, as: kind,
        kind == .view
          ? "Retracts the key's records from its rows, and erases their earlier versions."
          : "Removes the key's records from its state and its journal.")
    }
    add(query, as: kind, "Removes only what it stores under this key. \(reason)")
    leave(
      query, as: kind,
      kind == .view
        ? [reason, state.sharedRowsStep, Kind.rowStep(ofView: query.name)].compactMap { $0 }.joined(
          separator: " ")
        : "\(reason) The rest stays in the query's state until it expires or is replaced.")
  }

  private mutating func add(_ user: any StreamUser, as kind: Kind, _ action: String) {
    guard !entries.contains(where: { $0.type == kind.rawValue && $0.name == user.name }) else {
      return
    }
    entries.append(Entry(type: kind.rawValue, name: user.name, action: action))
    let right: Rights =
      switch user.resourceKind {
      case .subscription: .manageSubscriptions
      case .connector: .connectors
      case .query: .manageQueries
      case .view, .stream, .inbox, .token: .eraseStreams
      }
    let name = right == .connectors ? nil : user.name
    needs.append(
      Need(right: right, name: name, isVisible: name == nil || user.isVisible(to: scopes)))
  }

  private mutating func leave(_ user: any StreamUser, as kind: Kind, _ nextStep: String) {
    leave(kind, user.name, isVisible: user.isVisible(to: scopes), nextStep)
  }

  private mutating func leave(_ kind: Kind, _ name: String, isVisible: Bool, _ nextStep: String) {
    coverage.remaining.append(
      .init(kind: kind, name: name, isVisible: isVisible, nextStep: nextStep))
  }

  private func authorize() throws(Problem) {
    let missing = needs.filter { need in
      !(need.name.map { scopes.allow(need.right, on: $0) } ?? scopes.allow(need.right))
    }
    guard !missing.isEmpty else { return }
    let named = Set(
      missing.filter(\.isVisible).map { $0.right.words[0] + ($0.name.map { ":" + $0 } ?? "") }
    ).sorted()
    var sentences = [
      "An erasure requires a scope for each resource that it cascades to, so nothing was erased."
    ]
    if !named.isEmpty {
      let more = named.count > 10 ? ", and \(named.count - 10) more" : ""
      sentences.append("The token lacks \(named.prefix(10).joined(separator: ", "))\(more).")
    }
    if missing.contains(where: { !$0.isVisible }) {
      sentences.append(
        "The pipeline has resources that the token cannot see. A dry run with an admin token "
          + "lists them.")
    }
    sentences.append("To erase the keys only in this stream, send \"cascade\":false.")
    throw Problem(.forbidden, sentences.joined(separator: " "), facts: [("scopes", .list(named))])
  }
}

extension Stream {
  var acceptsDeleteRecords: Bool {
    !isClosed && (spec.lifecycle.contentType.map { $0.hasPrefix("application/json") } ?? true)
  }
}

extension Request {
  /// In a cluster, loads every change of the catalog that another node has confirmed.
  nonisolated(nonsending) func catchUpWithCatalog() async throws(Problem) {
    guard engine.isClustered else { return }
    let error: CatalogError? = await wait { engine.catalog.catchUp(on: executor, then: $0) }
    if let error { throw ResourceKind.stream.problem(error) }
  }
}
