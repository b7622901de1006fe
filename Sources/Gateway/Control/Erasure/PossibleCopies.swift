// Finds the places that may hold copies of a stream's records, which an erasure in that stream does not reach.
import IO
import Wire

/// Follows the current resources downstream, including those that the client may not see. It can visit the whole
/// catalog, so do not use it on an event loop.
struct PossibleCopies {
  private static let namedMax = 1000

  /// The raw values are part of the API. Copies are listed in this order, so that subscriptions, which can be numerous,
  /// do not displace the others.
  enum Kind: String, CaseIterable {
    case forkSource = "fork_source"
    case fork, query
    case queryOutput = "query_output"
    case view, table
    case deadLetters = "dead_letters"
    case sourceConnector = "source_connector"
    case connector, webhook, consumer, other
    case httpCaches = "http_caches"
    case backups

    /// Nil where the server does not know whether a copy exists.
    fileprivate var resource: ResourceKind? {
      switch self {
      case .forkSource, .fork, .queryOutput, .table, .deadLetters: .stream
      case .query: .query
      case .view: .view
      case .connector: .connector
      case .sourceConnector, .webhook, .consumer, .other, .httpCaches, .backups: nil
      }
    }

    static let missingRowStep =
      "Erase the row even if it has disappeared, because that still rewrites the view's state file "
      + "and journal."

    static func rowStep(ofView name: String) -> String {
      "If a row belongs to this key alone, erase it by its own key with POST "
        + "/v1/views/\(name):erase. Do not erase a total that others share. "
        + trimStep(ofView: name)
    }

    static func trimStep(ofView name: String) -> String {
      "To remove earlier versions of the rows, trim the stream \(name) once its readers have "
        + "caught up. The current rows stay."
    }

    /// No step may destroy anything but the data of the erased keys.
    fileprivate func nextStep(for name: String, afterCascade: Bool, erasedView: String? = nil)
      -> String
    {
      let cascade =
        erasedView.map { "Erase the matching keys in the inputs of the view \($0) with cascade" }
        ?? "Repeat the erasure with cascade"
      let untraced =
        "It reads a stream in which the key cannot be traced. Erase the keys there with cascade"
      return switch self {
      case .forkSource, .fork: "Erase the key in this stream too."
      case .query:
        "Its state and its journal may hold the data. "
          + (afterCascade ? "Erase the matching keys in its inputs with cascade." : "\(cascade).")
      case .queryOutput:
        "Find the keys of the matching records with SELECT _key. If a key belongs to this person "
          + "alone, erase it in this stream with cascade. A result with a shared key or without a "
          + "key, such as that of a window, cannot be erased by itself. It stays until retention "
          + "deletes it, because a trim would also delete all earlier results."
      case .deadLetters:
        "Erase the matching records in this stream too, with cascade. They may have other keys, "
          + "which SELECT _key finds. Records without a key stay until they are trimmed."
      case .view where erasedView != nil:
        "\(Self.rowStep(ofView: name)) \(Self.missingRowStep)"
      case .view:
        afterCascade
          ? "It reads a stream or view in which the key cannot be traced, so erase the data there "
            + "first. \(Self.rowStep(ofView: name)) \(Self.missingRowStep)"
          : "\(cascade), which retracts the key's records. To remove a row that remains and "
            + "belongs to this key alone, send its own key to POST /v1/views/\(name):erase."
      case .table:
        "The journal and the state file of its rows can keep the bytes of a deleted row. "
          + "\(cascade) to remove them."
      case .sourceConnector:
        "Delete the data in the source system, or a sync can append it again. The connector's "
          + "journal also holds its latest records. \(cascade) to remove them."
      case .connector: "Delete the data in the system that this connector writes to."
      case .webhook:
        "Ask the receiver to delete the data. Its responses stay stored for 7 days. "
          + (afterCascade ? untraced : cascade) + " to remove them."
      case .consumer:
        "Delete the data that its consumers have stored. Failure reasons can quote it too. "
          + (afterCascade ? untraced : cascade) + " to remove those."
      case .other: "Your token cannot see some resources. Repeat the dry run with an admin token."
      case .httpCaches: "Purge proxies and CDNs, which can keep pages of records for an hour."
      case .backups:
        "Delete earlier backups and exports. A restore can repeat the erasure from the bucket, or "
          + "from the list that millrace erasures export saves. The bucket keeps the objects of "
          + "deleted streams for backups, for up to twice --tier-delete-after."
      }
    }

    fileprivate func document(name: String? = nil, nextStep: String? = nil) -> JSONValue {
      var document: JSONObject = ["type": .string(rawValue)]
      if let name { document["name"] = .string(name) }
      document["next_step"] = .string(nextStep ?? self.nextStep(for: "", afterCascade: false))
      return .object(document)
    }
  }

  /// The effect of a cascade.
  struct Coverage: Sendable {
    struct Copy: Sendable {
      var kind: Kind
      var name: String
      var isVisible: Bool
      var nextStep: String
    }

    /// The streams from which the keys are erased. Their readers are listed only if they are in `remaining`.
    var streams: Set<String> = []
    /// The name of a view, and that of another view which takes in its corrected rows.
    var readers: Set<[String]> = []
    var remaining: [Copy] = []
  }

  private let engine: Engine
  private let scopes: Scopes
  private let coverage: Coverage?
  /// The view whose rows are erased by their own keys. That route has no `cascade`.
  private let erasedView: String?
  /// The next step for each name.
  private var steps: [Kind: [String: String]] = [:]
  private var hasHidden = false
  /// The resources that are known to keep data, whether or not the client may see them. For example `view totals`.
  private(set) var known: Set<String> = []
  private var reached: Set<String>
  private var unvisited: [Stream]
  private var families = ForkFamilies()
  private let rebuiltViews: [ContinuousQuery]

  init(
    of stream: Stream, after coverage: Coverage? = nil, visibleTo scopes: Scopes, _ engine: Engine
  ) {
    self.engine = engine
    self.scopes = scopes
    self.coverage = coverage
    erasedView = stream.view?.name
    reached = [stream.name]
    unvisited = [stream]
    rebuiltViews = engine.allQueries.filter { !$0.spec.formerInputs.isEmpty }
    if stream.table != nil, coverage == nil { add(.table, stream.name, isVisible: true) }
    addWriters(of: stream)
    while let next = unvisited.popLast() {
      addReaders(of: next)
      for (name, kind) in families.takeRelatives(of: next, engine) { follow(name, as: kind) }
    }
    for copy in coverage?.remaining ?? [] {
      add(copy.kind, copy.name, isVisible: copy.isVisible, nextStep: copy.nextStep)
    }
  }

  var documents: [JSONValue] {
    let named = Kind.allCases.flatMap { kind in
      (steps[kind] ?? [:]).sorted { $0.key < $1.key }.map { (kind, $0.key, $0.value) }
    }
    var documents = named.prefix(Self.namedMax).map { $0.0.document(name: $0.1, nextStep: $0.2) }
    if named.count > Self.namedMax {
      documents.append(
        Kind.other.document(
          nextStep: "Only \(Self.namedMax) of \(named.count) resources are listed. Find the others "
            + "with GET /v1/streams/NAME/resources."))
    }
    if hasHidden { documents.append(Kind.other.document()) }
    if coverage != nil {
      documents.append(
        Kind.deadLetters.document(
          nextStep: "If appends name a stream in dead_letter, erase the key there too. A dead "
            + "letter whose key could not be read has none, and stays until it is trimmed. Also "
            + "erase the key in former dead-letter streams and in the outputs of deleted queries. "
            + "Delete the subscriptions of deleted streams, which millrace problems lists, because "
            + "their failure reasons can quote records."))
    }
    return documents + [Kind.httpCaches.document(), Kind.backups.document()]
  }

  private mutating func add(_ kind: Kind, _ name: String, isVisible: Bool, nextStep: String? = nil)
  {
    if let resource = kind.resource { known.insert("\(resource.rawValue) \(name)") }
    guard isVisible else { return hasHidden = true }
    let step =
      nextStep ?? kind.nextStep(for: name, afterCascade: coverage != nil, erasedView: erasedView)
    steps[kind, default: [:]][name] =
      kind == .sourceConnector ? "\(step) \(Self.checkpointStep)" : step
  }

  private static let checkpointStep =
    "Its checkpoints can contain the cursor or primary key of a row, and are not erased. If those "
    + "fields are personal data, let it sync a later row, and erase the key again with cascade "
    + "once retention has deleted the earlier records, with which the checkpoints are stored."

  private func isCovered(_ stream: String) -> Bool { coverage?.streams.contains(stream) == true }

  /// Schedules a visit of the stream and lists it as `kind`, unless it was reached before.
  private mutating func follow(_ name: String, as kind: Kind?) {
    guard let stream = engine.stream(named: name), reached.insert(name).inserted else { return }
    unvisited.append(stream)
    guard let kind, !isCovered(name) else { return }
    add(kind, name, isVisible: scopes.maySee(stream: name))
  }

  private func users(_ kind: ResourceKind, that access: StreamReference.Access, _ stream: Stream)
    -> [any StreamUser]
  {
    engine.catalog.ledger.users(of: stream.name, kind, prefix: "", after: nil, limit: .max)
      .compactMap { engine.catalog.user(kind, named: $0) }
      .filter { user in
        user.streamReferences.contains { $0.access == access && $0.name == stream.name }
      }
  }

  /// Queries and source connectors write their output to a journal first.
  private mutating func addWriters(of stream: Stream) {
    for user in users(.query, that: .write, stream) {
      add(
        .query, user.name, isVisible: user.isVisible(to: scopes),
        nextStep: "It writes to this stream, so its inputs, its state and its journal may hold the "
          + "data. Erase the matching keys in its inputs with cascade.")
    }
    for user in users(.connector, that: .write, stream) where user.inputs.isEmpty {
      add(.sourceConnector, user.name, isVisible: user.isVisible(to: scopes))
    }
  }

  private mutating func addReaders(of stream: Stream) {
    for view in rebuiltViews where view.spec.formerInputs[stream.name] != nil {
      add(
        .view, view.name, isVisible: view.isVisible(to: scopes),
        nextStep: "The view read this data before it was rebuilt over other inputs, so a cascade "
          + "does not reach its earlier rows. \(Kind.rowStep(ofView: view.name)) "
          + Kind.missingRowStep)
      follow(view.name, as: nil)
    }
    for kind in ResourceKind.protectingStreams {
      for user in users(kind, that: .read, stream) {
        // A cascade does not reach the readers of an earlier stream with this name.
        let isCorrected =
          kind == .view && coverage?.readers.contains([stream.name, user.name]) == true
        if !isCovered(stream.name) && !isCorrected
          || !user.streamReferences.contains(where: { $0.refers(to: stream) })
        {
          add(Self.kind(of: user), user.name, isVisible: user.isVisible(to: scopes))
        }
        if kind == .view { follow(user.name, as: nil) }
        for output in user.streamReferences where output.access == .write {
          follow(output.name, as: output.field == "into" ? .queryOutput : .deadLetters)
        }
      }
    }
    for rejected in engine.rejectedStreams(from: stream) { follow(rejected.name, as: .deadLetters) }
  }

  private static func kind(of user: any StreamUser) -> Kind {
    switch user.resourceKind {
    case .query: .query
    case .view: .view
    case .connector: .connector
    default: (user as? Subscription)?.spec.webhook == nil ? .consumer : .webhook
    }
  }
}
