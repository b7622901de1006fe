// Creates, changes and deletes connectors.
import Wire

/// The requested configuration of a connector, before its stream names are resolved.
package struct ConnectorDraft: Sendable {
  /// Each stream's name, with the request field to report in errors, such as `streams.0.stream`.
  package var streams: [(field: String, name: String)]
  package var settings: JSONValue
  /// The client that creates or resumes the connector, or changes its configuration.
  package var createdBy: String?
  package init(streams: [(field: String, name: String)], settings: JSONValue) {
    self.streams = streams
    self.settings = settings
  }
}

extension Engine {
  package enum ConnectorOutcome: Sendable {
    case created(Connector)
    case exists(Connector)
  }

  /// Creates the connector that `draft` describes, or checks that the existing one matches.
  /// - Parameters:
  ///   - createOnly: Whether an existing connector fails with `.alreadyExists` instead of being compared.
  ///   - differences: Returns the names of the requested fields that differ from the existing connector.
  package func ensureConnector(
    _ name: String, createOnly: Bool,
    differences: @escaping @Sendable (Connector) throws(CatalogError) -> [String],
    draft: @escaping @Sendable () throws(CatalogError) -> ConnectorDraft,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<ConnectorOutcome, CatalogError>) -> Void
  ) {
    let change = ResourceChange(.connector, name, self, on: executor)
    change.ensure(
      in: catalog.connectors, createOnly: createOnly,
      reply: { reply($0.map { $0.convert(ConnectorOutcome.created, ConnectorOutcome.exists) }) },
      differences: differences,
      draft: { [catalog] reply throws(CatalogError) in
        try change.checkLimit(
          catalog.connectors.count, of: .connector, below: catalog.limits.connectorsMax)
        let store: CatalogReply<ConnectorSpec> = onSuccess(else: reply) { spec in
          change.allocateShards(2, reply: reply) { ids, now in
            StoredConnector(name: name, spec: spec, createdAt: now, journal: ids[0], log: ids[1])
          }
        }
        change.bind(try draft(), keeping: [], reply: store)
      })
  }

  /// Replaces the connector's settings and streams with the result of `edit`. A stream that it already uses keeps its
  /// incarnation, even if it has been deleted. Newly named streams must exist.
  /// - Parameter incarnation: If set, a connector with another incarnation fails with `.notFound`.
  package func changeConnector(
    _ name: String, incarnation: UInt64?, ifRevision: Revision?,
    edit: @escaping @Sendable (Connector) throws(CatalogError) -> ConnectorDraft,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Connector, CatalogError>) -> Void
  ) {
    let change = ResourceChange(.connector, name, self, on: executor)
    change.update(
      in: catalog.connectors, incarnation: incarnation, ifRevision: ifRevision, reply: reply
    ) { connector, reply throws(CatalogError) in
      change.bind(try edit(connector), keeping: connector.spec.streams) { bound in
        reply(
          bound.map { spec in
            var document = connector.document
            (document.spec.streams, document.spec.settings) = (spec.streams, spec.settings)
            if connector.spec.isPaused, !spec.isPaused {
              document.spec.noteResumed(by: spec.createdBy)
            } else {
              document.spec.addConfigurer(spec.createdBy)
            }
            return document
          })
      }
    }
  }

  /// Deletes the connector with its checkpoints and log, but not the streams that it uses.
  package func deleteConnector(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    ResourceChange(.connector, name, self, on: executor)
      .delete(from: catalog.connectors, ifRevision: ifRevision, reply: reply)
  }
}

extension ResourceChange {
  /// Resolves the stream names of `draft` to their current incarnations. A name that is in `known` keeps its
  /// incarnation, even if that stream has been deleted.
  fileprivate func bind(
    _ draft: ConnectorDraft, keeping known: [ConnectorSpec.Use],
    reply: @escaping Reply<ConnectorSpec>
  ) {
    let access = StreamReference.Access(ofConnectorWith: draft.settings)
    var seen: Set<String> = []
    let wanted = draft.streams.filter { seen.insert($0.name).inserted }
    let added = wanted.filter { stream in !known.contains { $0.name == stream.name } }
    var references = added.map { StreamReference(access, $0.name, field: $0.field) }
    if let stream = ConnectorSpec(streams: [], settings: draft.settings).deadLetter,
      stream != engine.connector(named: name)?.spec.deadLetter
    {
      references.append(StreamReference(.write, stream, field: "dead_letter.stream"))
    }
    claimAll(references) { claimed in
      reply(
        claimed.map { streams in
          let uses = Dictionary(grouping: known + streams.map(\.use), by: \.name)
          var spec = ConnectorSpec(
            streams: wanted.map { uses[$0.name]![0] }, settings: draft.settings)
          spec.createdBy = draft.createdBy
          return spec
        })
    }
  }
}
