// One run of a member: its state machine, and the state that the kernel and driver would keep.
import Membership
import NIOCore

/// An input from the network.
enum Input {
  case datagram(ByteBuffer, from: Endpoint)
  case refused(Endpoint)
  case accepted(StreamID, from: Endpoint)
  case connected(StreamID)
  case frame(StreamID, ByteBuffer)
  case closed(StreamID, StreamEnd)

  var code: UInt64 {
    switch self {
    case .datagram: 1
    case .refused: 2
    case .accepted: 3
    case .connected: 4
    case .frame: 5
    case .closed: 6
    }
  }

  var bytes: Int {
    switch self {
    case .datagram(let bytes, _), .frame(_, let bytes): bytes.readableBytes
    default: 0
    }
  }
}

final class Process {
  /// The capacity of the socket buffer while the process is paused: about 200 KB of small datagrams.
  static let backlogMax = 256
  /// The listen backlog. Further connection attempts time out.
  static let backlogStreamsMax = 128

  /// Unique within the simulation.
  let number: Int
  /// The member's index in the simulation's list of nodes.
  let member: Int
  let host: Int
  let endpoint: Endpoint
  let clock: LocalClock
  let startedAt: Int64
  var swim: Swim
  var bugInjector: BugInjector?

  var isRunning = true
  /// Whether the process was ever paused or slow, which makes suspicions of it legitimate.
  var isStressed = false
  /// Whether the process is paused as by SIGSTOP: inputs queue up and timers do not fire.
  var isFrozen = false
  var frozenAt: Int64 = 0
  var thawedAt: Int64 = -1
  /// The accusation counter at the start of the last pause.
  var accusationsBefore: UInt64 = 0
  var backlog: [Input] = []
  private(set) var backlogDatagrams = 0
  private(set) var backlogStreams = 0
  /// The maximum processing time per input. Later inputs wait.
  var lag: Int64 = 0
  var busyUntil: Int64 = 0
  var isTimerQueued = false
  /// The time of the last step.
  var lastStepAt: Int64 = 0
  /// The time of the scheduled wake-up, or `.max` if there is none.
  var wakeAt = Int64.max
  /// When the process got the command to leave.
  var leavingAt: Int64?

  /// The connection of each open stream, and which side of it this process is.
  var streams: [StreamID: (connection: Connection, side: Int)] = [:]
  private var streamsAccepted: UInt64 = 0

  var observation: Observation?
  var traffic = Traffic()

  init(
    number: Int, member: Int, host: Int, endpoint: Endpoint, clock: LocalClock, startedAt: Int64,
    swim: Swim
  ) {
    self.number = number
    self.member = member
    self.host = host
    self.endpoint = endpoint
    self.clock = clock
    self.startedAt = startedAt
    self.swim = swim
  }

  func takeAcceptedID() -> StreamID {
    streamsAccepted += 1
    return StreamID(2 * streamsAccepted - 1)
  }

  /// Queues an input while the process is paused.
  func queue(_ input: Input) {
    if case .datagram = input {
      guard backlogDatagrams < Self.backlogMax else { return }
      backlogDatagrams += 1
    }
    if case .accepted = input { backlogStreams += 1 }
    backlog.append(input)
  }

  func takeBacklog() -> [Input] {
    let inputs = backlog
    backlog = []
    backlogDatagrams = 0
    backlogStreams = 0
    return inputs
  }
}

/// Counts the packets that a process sent.
struct Traffic {
  var datagrams = 0
  var bytes = 0
  /// The second of simulated time that `datagramsInSecond` covers.
  var second: Int64 = -1
  var datagramsInSecond = 0
  var datagramsPerSecondMax = 0

  mutating func count(_ size: Int, at now: Int64) {
    datagrams += 1
    bytes += size
    let second = now / 1_000_000_000
    if second != self.second {
      self.second = second
      datagramsInSecond = 0
    }
    datagramsInSecond += 1
    datagramsPerSecondMax = max(datagramsPerSecondMax, datagramsInSecond)
  }
}
