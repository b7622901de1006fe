// Simulates an operator's key rotation: install on all nodes, use on all nodes, remove on all nodes.
import Membership
import Wire

struct Rotation {
  private enum Stage { case installing, using, removing }

  private var keys: [MemberKey]
  private var stage = Stage.removing
  /// The numbers of the processes that have reached the current stage. Two processes can have the same member ID.
  private var done: Set<Int> = []

  init(_ random: inout Random) { keys = [Self.draw(&random)] }

  private static func draw(_ random: inout Random) -> MemberKey {
    let bytes = (0..<32).map { _ in UInt8(truncatingIfNeeded: random.next()) }
    guard let key = MemberKey(bytes: bytes) else {
      preconditionFailure("32 bytes are not a valid key")
    }
    return key
  }

  private func ring(_ keys: [MemberKey]) -> Keyring {
    guard let ring = Keyring(keys) else {
      preconditionFailure("\(keys.count) keys are not a valid keyring")
    }
    return ring
  }

  private var current: Keyring {
    switch stage {
    case .removing: ring([keys[keys.count - 1]])
    case .installing: ring([keys[keys.count - 2], keys[keys.count - 1]])
    case .using: ring([keys[keys.count - 1], keys[keys.count - 2]])
    }
  }

  /// Returns the keyring for a starting process, which thereby reaches the current stage.
  mutating func keyring(for process: Int) -> Keyring {
    done.insert(process)
    return current
  }

  /// The last eight keys.
  var all: Keyring { ring(Array(keys.suffix(8))) }

  /// Returns the process's next keyring, or nil if other processes must catch up first.
  mutating func advance(
    _ process: Int, among running: Set<Int>, _ random: inout Random
  ) -> Keyring? {
    if running.isSubset(of: done) {
      done = []
      switch stage {
      case .removing:
        keys.append(Self.draw(&random))
        stage = .installing
      case .installing: stage = .using
      case .using: stage = .removing
      }
    }
    guard done.insert(process).inserted else { return nil }
    return current
  }
}
