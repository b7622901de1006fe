// The state of the open TCP streams.
import NIOCore

struct SyncStream: Sendable {
  enum Role: Hashable, Sendable {
    /// Outgoing, to join through a contact address.
    case contact
    /// Outgoing, for a state sync.
    case sync(with: MemberID)
    /// Outgoing, for a TCP ping.
    case ping(probe: UInt32)
    /// Outgoing: an idle monitoring connection, which closes when the member's process exits.
    case lifeline(to: MemberID, generation: UInt64)
    /// Incoming, before its first frame.
    case accepted
    /// Incoming: this node has responded to an offer and awaits the peer's records.
    case answering
    /// Incoming: a monitoring connection.
    case held(by: MemberID, generation: UInt64)
    /// The stream is finished and waits for the peer to close it.
    case done

    /// Whether this is a monitoring connection in either direction. These may be idle indefinitely.
    var isLifeline: Bool { member != nil }

    /// The member at the other end of a monitoring connection.
    var member: MemberID? {
      switch self {
      case .lifeline(let member, _), .held(let member, _): member
      default: nil
      }
    }
  }

  /// The time limit for a request on a stream.
  static let timeout = Duration.seconds(10)
  /// The limit for incoming streams. It allows a hundred members to join through one node at the same time.
  static let acceptedMax = 512
  /// The limit for outgoing streams: one per probe, and some for joins. Monitoring connections may exceed it.
  static let openedMax = ProbeTable.countMax + 16

  let endpoint: Endpoint
  var role: Role
  var seal: StreamEnvelope
  var isConnected: Bool
  var dueAt: Instant?
  /// The claims that the peer has sent during a state sync.
  var peerClaims: [MemberID: Claim] = [:]
}

struct StreamTable: Sendable {
  private var streams: [StreamID: SyncStream] = [:]
  private(set) var ids: [StreamID] = []
  private var lastOpened: UInt64 = 0
  private(set) var acceptedCount = 0

  var count: Int { ids.count }
  var openedCount: Int { ids.count - acceptedCount }

  subscript(id: StreamID) -> SyncStream? { streams[id] }

  mutating func nextOpened() -> StreamID {
    lastOpened += 2
    return StreamID(lastOpened)
  }

  mutating func insert(_ stream: SyncStream, as id: StreamID) {
    if streams.updateValue(stream, forKey: id) == nil {
      ids.append(id)
      if !id.isOwn { acceptedCount += 1 }
    }
  }

  mutating func update(_ id: StreamID, _ change: (inout SyncStream) -> Void) {
    guard streams[id] != nil else { return }
    change(&streams[id]!)
  }

  mutating func remove(_ id: StreamID) -> SyncStream? {
    guard let stream = streams.removeValue(forKey: id) else { return nil }
    ids.removeAll { $0 == id }
    if !id.isOwn { acceptedCount -= 1 }
    return stream
  }

  mutating func seal(
    _ body: ByteBuffer, on id: StreamID, by envelope: inout Envelope
  ) -> ByteBuffer? {
    guard streams[id] != nil else { return nil }
    return envelope.seal(body, on: &streams[id]!.seal)
  }

  mutating func open(
    _ bytes: ByteBufferView, on id: StreamID, by envelope: inout Envelope
  ) throws(OpenError) -> ByteBufferView? {
    guard streams[id] != nil else { return nil }
    return try envelope.open(bytes, on: &streams[id]!.seal)
  }

  /// Returns the matching IDs in the order in which the streams were opened.
  func ids(where condition: (SyncStream) -> Bool) -> [StreamID] {
    ids.filter { condition(streams[$0]!) }
  }
}
