// Tests the startup errors for connector types and the connector key.
import Testing

@testable import millrace

@Suite struct `Connectors at start` {
  @Test func `without a directory there are no types`() throws {
    #expect(try Configuration().connectorTypes().all.isEmpty)
  }

  @Test func `an unreadable directory is reported with its setting`() {
    var configuration = Configuration()
    configuration.connectors = "/none/types"
    let failure = #expect(throws: StartFailure.self) { try configuration.connectorTypes() }
    let expected = "--connectors: cannot load the connector types in /none/types"
    #expect(failure?.reason.hasPrefix(expected) == true)
  }

  @Test func `an unusable key file is reported with its setting`() {
    var configuration = Configuration()
    configuration.connectorKey = "/none/connector.key"
    let failure = #expect(throws: StartFailure.self) { try configuration.connectorVault() }
    #expect(failure?.reason.hasPrefix("--connector-key: /none/connector.key") == true)
  }
}
