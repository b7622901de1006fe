// Builds the arguments of the five Airbyte commands, and of the extension `release`.
import NIOCore
import Wire

package enum ConnectorCommand {
  case spec
  case check(config: JSONValue)
  case discover(config: JSONValue)
  /// `state` is a `SourceStates.document`, or nil to read from the beginning.
  case read(config: JSONValue, ConfiguredCatalog, state: ByteBuffer?)
  case write(config: JSONValue, ConfiguredCatalog)
  /// Removes what a source has created in the system that it reads.
  case release(config: JSONValue, state: ByteBuffer)

  fileprivate var arguments: [ProcessPlan.Argument] {
    switch self {
    case .spec: [.text("spec")]
    case .check(let config): [.text("check")] + Self.config(config)
    case .discover(let config): [.text("discover")] + Self.config(config)
    case .read(let config, let catalog, let state):
      [.text("read")] + Self.config(config) + Self.catalog(catalog)
        + (state.map(Self.state) ?? [])
    case .release(let config, let state):
      [.text("release")] + Self.config(config) + Self.state(state)
    case .write(let config, let catalog):
      [.text("write")] + Self.config(config) + Self.catalog(catalog)
    }
  }

  private static func config(_ config: JSONValue) -> [ProcessPlan.Argument] {
    var contents = ByteBuffer()
    config.write(into: &contents)
    return [.text("--config"), .file(name: "config.json", contents: contents)]
  }

  private static func state(_ state: ByteBuffer) -> [ProcessPlan.Argument] {
    [.text("--state"), .file(name: "state.json", contents: state)]
  }

  private static func catalog(_ catalog: ConfiguredCatalog) -> [ProcessPlan.Argument] {
    [.text("--catalog"), .file(name: "catalog.json", contents: catalog.document)]
  }
}

extension ProcessPlan {
  package init(_ type: ConnectorType, _ command: ConnectorCommand) {
    self.init(program: type.program, arguments: command.arguments)
    environment = type.environment
    limits = type.limits
  }
}
