// Removes what a source has created in its database, such as a replication slot, before the source is deleted.
import Engine
import NIOCore
import Wire

extension Connectors {
  /// Stops a source that has the command `release`, and runs that command. Replies on any executor with the reason if
  /// something remains. The caller must then call `endRelease`, whether or not it has deleted the connector.
  package func release(_ connector: Connector, reply: @escaping @Sendable (String?) -> Void) {
    // What the source has created belongs to the original of a rehearsal, and to the successor of a replaced store.
    guard connector.isSource, !services.engine.settings.keepsExpiredData,
      !services.engine.replacement.hasHappened,
      let settings = ConnectorSettings(connector.spec.settings), let type = types[settings.type]
    else { return reply(nil) }
    let executor = connector.journal.executor
    let location = RunExecutor(executor, services.eventLoop(executor))
    services.programs.specification(of: type, at: location) { [self] result in
      guard let specification = try? result.get(), specification.releases else { return reply(nil) }
      withRunner(of: connector) { [services] runner in
        guard let runner else { return reply("The source is moving to another node.") }
        runner.suspend {
          runner.findLastState { state in
            let config = Result { () throws(CatalogError) in
              try services.vault.config(of: connector, settings)
            }
            switch (state, config) {
            case (.success(nil), _): reply(nil)
            case (.failure(let error), _): reply("Its checkpoint cannot be read: \(error).")
            case (_, .failure): reply("Its configuration cannot be decrypted.")
            case (.success(let state?), .success(let config)):
              let redactor = SecretRedactor(secrets: specification.secrets(in: config))
              services.programs.findStatus(
                type, .release(config: config, state: state), as: .init(redactor: redactor),
                at: location
              ) { reply($0.failure?.message) }
            }
          }
        }
      }
    }
  }

  /// Lets the connector run again if it still exists.
  package func endRelease(of connector: Connector) { withRunner(of: connector) { $0?.resume() } }
}
