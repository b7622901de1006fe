// Keeps the registered connector types in line with their directory.
import Engine
import Glibc
import Logging
import Synchronization
import Wire

/// Rereads the directory on use, if it has changed or the last read is a second old. Thread-safe.
final class TypeRegistry: Sendable {
  private struct State {
    var types: ConnectorTypes
    var errors: [ConnectorTypeError] = []
    var readAt = Duration.zero
    var modifiedAt = (seconds: 0, nanoseconds: 0)
  }

  private let state: Mutex<State>
  private let clock: any TimeSource
  private let logger: Logger

  init(_ types: ConnectorTypes, clock: any TimeSource, logger: Logger) {
    state = Mutex(State(types: types))
    (self.clock, self.logger) = (clock, logger)
  }

  var types: ConnectorTypes {
    state.withLock { state in
      var status = stat()
      guard let directory = state.types.origin?.directory, stat(directory, &status) == 0,
        case let modifiedAt = (status.st_mtim.tv_sec, status.st_mtim.tv_nsec),
        modifiedAt != state.modifiedAt || clock.monotonic - state.readAt > .seconds(1)
      else { return state.types }
      let errors = state.types.reload()
      for error in errors where !state.errors.contains(error) {
        logger.warning(
          "ignoring an invalid change of a connector type", metadata: ["error": "\(error)"])
      }
      (state.errors, state.readAt, state.modifiedAt) = (errors, clock.monotonic, modifiedAt)
      return state.types
    }
  }
}
