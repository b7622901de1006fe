// Encodes the messages that the server and a guard exchange over their control socket.
import NIOCore

/// The first message to the guard: the command to start and the limits to enforce.
package struct GuardInstructions: Equatable {
  package var command: [String]
  /// Entries of the form `NAME=value`.
  package var environment: [String]
  package var openFilesMax: Int?
  package var memoryBytesMax: Int?
  package var processesMax: Int?
  /// The command that kills the run's container, which would otherwise outlive the program.
  package var killContainer: [String] = []

  /// Writes a four-byte length followed by NUL-terminated strings.
  func write(to buffer: inout ByteBuffer) {
    var body = ByteBuffer()
    for limit in [openFilesMax, memoryBytesMax, processesMax] {
      body.writeNullTerminatedString(limit.map(String.init) ?? "")
    }
    for list in [command, environment, killContainer] {
      body.writeNullTerminatedString(String(list.count))
      for text in list { body.writeNullTerminatedString(text) }
    }
    buffer.writeInteger(UInt32(body.readableBytes))
    buffer.writeBuffer(&body)
  }

  /// - Parameter body: The bytes after the length.
  package init?(reading body: inout ByteBuffer) {
    func number() -> Int?? { body.readNullTerminatedString().map { Int($0) } }
    func list() -> [String]? {
      guard case .some(.some(let count)) = number() else { return nil }
      var texts: [String] = []
      for _ in 0..<count {
        guard let text = body.readNullTerminatedString() else { return nil }
        texts.append(text)
      }
      return texts
    }
    guard let openFilesMax = number(), let memoryBytesMax = number(), let processesMax = number(),
      let command = list(), let environment = list(), let killContainer = list()
    else { return nil }
    self.openFilesMax = openFilesMax
    self.memoryBytesMax = memoryBytesMax
    self.processesMax = processesMax
    self.command = command
    self.environment = environment
    self.killContainer = killContainer
  }

  init(command: [String], environment: [String]) {
    self.command = command
    self.environment = environment
  }
}

/// A one-byte command from the server.
package enum GuardCommand: UInt8 {
  /// Send SIGTERM to the program's process group.
  case terminate = 0x74
  /// Send SIGKILL to all descendants.
  case kill = 0x6b
}

/// An event from the guard, encoded as a one-byte kind and a four-byte number.
package enum GuardEvent: Equatable {
  static let byteCount = 5

  /// Carries the program's process ID, which is also its process group ID.
  case started(Int32)
  /// Carries the `errno`.
  case notStarted(Int32)
  case exited(Int32)
  case signalled(Int32)
  case overLimit(Limit)
  /// No process is left.
  case gone

  package enum Limit: Int32 {
    case memory, processes
  }

  private var parts: (kind: UInt8, number: Int32) {
    switch self {
    case .started(let process): (1, process)
    case .notStarted(let code): (2, code)
    case .exited(let code): (3, code)
    case .signalled(let signal): (4, signal)
    case .overLimit(let limit): (5, limit.rawValue)
    case .gone: (6, 0)
    }
  }

  package func write(to buffer: inout ByteBuffer) {
    buffer.writeInteger(parts.kind)
    buffer.writeInteger(parts.number)
  }

  /// Reads the next event, or returns nil if it is incomplete.
  init?(reading buffer: inout ByteBuffer) {
    guard let (kind, number) = buffer.readMultipleIntegers(as: (UInt8, Int32).self) else {
      return nil
    }
    switch kind {
    case 1: self = .started(number)
    case 2: self = .notStarted(number)
    case 3: self = .exited(number)
    case 4: self = .signalled(number)
    case 5: self = .overLimit(Limit(rawValue: number) ?? .memory)
    default: self = .gone
    }
  }
}
