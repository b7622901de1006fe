// Describes a program that the operator allows to run as a connector, under the name that clients use.
import Wire

package struct ConnectorType: Sendable {
  package enum Kind: String, Sendable, CaseIterable { case source, destination }

  package let name: String
  package let kind: Kind
  /// The path of the command or container runtime is absolute.
  package let program: ConnectorProgram
  /// The environment of the type's processes, in file order.
  package let environment: [(name: String, value: String)]
  package let limits: ProcessLimits
  /// The locations of secrets that the connector's specification does not mark. A `*` matches every field or array
  /// element, as in `/accounts/*/token`.
  package let secretPaths: [JSONPointer]

  package init(
    name: String, kind: Kind, program: ConnectorProgram,
    environment: [(name: String, value: String)] = [], limits: ProcessLimits = ProcessLimits(),
    secretPaths: [JSONPointer] = []
  ) {
    self.name = name
    self.kind = kind
    self.program = program
    self.environment = environment
    self.limits = limits
    self.secretPaths = secretPaths
  }
}

extension ConnectorType: Equatable {
  package static func == (left: ConnectorType, right: ConnectorType) -> Bool {
    left.name == right.name && left.kind == right.kind && left.program == right.program
      && left.environment.elementsEqual(right.environment, by: ==) && left.limits == right.limits
      && left.secretPaths == right.secretPaths
  }
}
