// Holds the dependencies of all runners, and updates connector settings in the catalog.
import Engine
import Logging
import NIOCore
import Synchronization
import Wire

struct ConnectorServices: Sendable {
  let engine: Engine
  let programs: ConnectorPrograms
  let vault: ConfigurationVault
  let renewals = Renewals()
  let views = ViewAccess()
  let clock: any TimeSource
  let logger: Logger
  let totals: ConnectorTotals
  let eventLoop: @Sendable (any Executor) -> any EventLoop

  /// Applies `rule` to the settings of this incarnation of the connector.
  func edit(
    _ connector: Connector, ifRevision: Revision?, by client: String? = nil,
    at runExecutor: RunExecutor,
    _ rule: @escaping @Sendable (inout ConnectorSettings) throws(CatalogError) -> Void,
    reply: @escaping @Sendable (Result<Connector, CatalogError>) -> Void
  ) {
    engine.changeConnector(
      connector.name, incarnation: connector.incarnation, ifRevision: ifRevision,
      edit: { now throws(CatalogError) in
        guard var settings = ConnectorSettings(now.spec.settings) else { throw .unreadableSettings }
        try rule(&settings)
        var draft = ConnectorDraft(streams: settings.streamsUsed, settings: settings.document)
        draft.createdBy = client
        return draft
      }, on: runExecutor.executor, reply: reply)
  }

  /// Stores an encrypted configuration that the connector itself updated, without restarting it.
  /// - Parameter former: The versions that it replaces. A different version, which a client has set since, is kept.
  func keep(
    _ sealedConfig: String, inPlaceOf former: [String], for connector: Connector,
    at runExecutor: RunExecutor
  ) {
    edit(connector, ifRevision: nil, at: runExecutor) { settings throws(CatalogError) in
      guard former.contains(settings.sealedConfig) else { return }
      settings.sealedConfig = sealedConfig
    } reply: { [logger] result in
      guard case .failure(let error) = result else { return }
      logger.error(
        "could not save a connector's updated configuration",
        metadata: ["connector": "\(connector.name)", "error": "\(error)"])
    }
  }
}

/// Gives sinks access to the rows of views.
final class ViewAccess: Sendable {
  private let stored = Mutex<Queries?>(nil)

  var queries: Queries? {
    get { stored.withLock { $0 } }
    set { stored.withLock { $0 = newValue } }
  }
}

extension ConfigurationVault {
  /// Returns the connector's decrypted configuration.
  func config(
    of connector: Connector, _ settings: ConnectorSettings
  ) throws(CatalogError) -> JSONValue {
    do throws(VaultError) {
      return try open(settings.sealedConfig, for: connector.name)
    } catch {
      throw .failed("the connector's configuration cannot be decrypted: \(error)", applied: .no)
    }
  }
}

extension CatalogError {
  static let unreadableSettings = failed("the connector's settings are corrupt", applied: .no)
}

/// Remembers configurations that programs renewed during a check or discover command, keyed by the client's original
/// configuration. The client will use the original to create a connector, but a single-use token in it has been spent.
/// Entries are kept only in memory.
final class Renewals: Sendable {
  private struct Entry {
    var type: String
    var given: JSONValue
    var now: JSONValue
    var bytes: Int
  }
  private static let bytesMax = 4 << 20
  private let entries = Mutex<[Entry]>([])

  /// Returns the renewed version of `config`, or `config` itself if there is none.
  func newest(of config: JSONValue, type: String) -> JSONValue {
    entries.withLock { $0.first { $0.type == type && $0.given == config }?.now } ?? config
  }

  func keep(_ now: JSONValue, for given: JSONValue, type: String) {
    let bytes = now.text().utf8.count + given.text().utf8.count
    entries.withLock { entries in
      entries.removeAll { $0.type == type && $0.given == given }
      entries.append(Entry(type: type, given: given, now: now, bytes: bytes))
      while entries.reduce(0, { $0 + $1.bytes }) > Self.bytesMax { entries.removeFirst() }
    }
  }
}
