// What connectors need of the operator: the types that may run, and the key of their configurations.
import IO

extension Configuration {
  /// The types that the operator registered; none without a directory.
  func connectorTypes() throws(StartFailure) -> ConnectorTypes {
    guard let connectors else { return .none }
    do throws(TypeFaults) {
      return try ConnectorTypes(directory: connectors)
    } catch {
      let failure = "--connectors: cannot load the connector types in \(connectors):"
      if let fault = error.faults.first, fault.file == connectors {
        throw StartFailure(reason: "\(failure) \(fault.reason)", remedy: fault.remedy)
      }
      throw StartFailure(
        reason: "\(failure)\n\(error)",
        remedy: "Fix the files listed above, or move them out of the directory.")
    }
  }

  /// Makes the key if it is not there, for which the data directory must be.
  func connectorVault() throws(StartFailure) -> ConfigurationVault {
    do throws(VaultKeyFault) {
      return try ConfigurationVault(keyFile: connectorKey ?? "\(data)/connector.key")
    } catch {
      throw StartFailure(reason: "--connector-key: \(error.reason)", remedy: error.remedy)
    }
  }

  /// Everything that connectors run with; what a crash left of their last runs is removed.
  func connectorSetup() throws(StartFailure) -> ConnectorSetup {
    let processes = ProcessHost(
      runs: ProcessHost.runsFolder(data: data), environment: Environment.all)
    processes.removeLeftovers()
    return ConnectorSetup(
      types: try connectorTypes(), vault: try connectorVault(), processes: processes,
      specifications: SpecificationCache(directory: "\(data)/connector-specs"))
  }
}
