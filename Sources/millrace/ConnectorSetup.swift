// Loads the connector types and the configuration encryption key at startup.
import IO

extension Configuration {
  /// Returns the registered types, or none if `--connectors` is not set.
  func connectorTypes() throws(StartFailure) -> ConnectorTypes {
    guard let connectors else { return .none }
    do throws(ConnectorTypeErrors) {
      return try ConnectorTypes(directory: connectors)
    } catch {
      let summary = "--connectors: cannot load the connector types in \(connectors):"
      if let failure = error.errors.first, failure.file == connectors {
        throw StartFailure(reason: "\(summary) \(failure.reason)", hint: failure.hint)
      }
      throw StartFailure(
        reason: "\(summary)\n\(error)",
        hint: "Fix the files listed above, or move them out of the directory.")
    }
  }

  /// Loads the key, and creates it if necessary. The data directory must exist.
  func connectorVault() throws(StartFailure) -> ConfigurationVault {
    do throws(VaultKeyError) {
      return try ConfigurationVault(keyFile: connectorKey ?? "\(data)/connector.key")
    } catch {
      throw StartFailure(reason: "--connector-key: \(error.reason)", hint: error.hint)
    }
  }

  /// Loads everything that connectors need, and cleans up runs that a crash left behind.
  func connectorSetup() throws(StartFailure) -> ConnectorSetup {
    let processes = ProcessHost(
      runs: ProcessHost.runsFolder(data: data), environment: Environment.all)
    processes.removeLeftovers()
    return ConnectorSetup(
      types: try connectorTypes(), vault: try connectorVault(), processes: processes,
      specifications: SpecificationCache(directory: "\(data)/connector-specs"))
  }
}
