// What happened among the nodes lately: a short list that readers follow, each event encoded once.
import Engine
import NIOCore
import Synchronization
import Wire

public struct ClusterEvent: Sendable, Equatable {
  /// From 1 on, without a hole.
  public let number: UInt64
  public let name: String
  /// A JSON object.
  public let data: String
}

/// Any thread may write and read it.
public final class ClusterEvents: Sendable {
  /// Days of a quiet cluster; the worst minutes of a large one.
  static let countMax = 1000

  private struct State {
    var events: [ClusterEvent] = []
    var last: UInt64 = 0
    var followers: [(id: Int, notify: @Sendable () -> Void)] = []
    var lastFollowerID = 0
  }

  /// Tells numbers of this life from those of another.
  let generation: UInt64
  private let state = Mutex(State())

  public init(startedAt: Timestamp) { generation = UInt64(max(0, startedAt.milliseconds)) }

  /// Adds an event about `node`, or about all; `facts` follow its time and node.
  public func add(_ name: String, _ node: NodeID?, _ facts: JSONObject = [:], at time: Timestamp) {
    var data: JSONObject = ["at": .string(RFC3339.text(time))]
    if let node { data["node"] = .string(node.text) }
    for (name, value) in facts { data[name] = value }
    let text = JSONValue.object(data).text()
    let followers = state.withLock { state in
      state.last += 1
      if state.events.count == Self.countMax { state.events.removeFirst(Self.countMax / 10) }
      state.events.append(ClusterEvent(number: state.last, name: name, data: text))
      return state.followers
    }
    for follower in followers { follower.notify() }
  }

  /// Those that are kept.
  public var all: [ClusterEvent] { state.withLock { $0.events } }

  /// Those that are kept of the ones after `number`, `countMax` at most.
  func after(_ number: UInt64, countMax: Int) -> [ClusterEvent] {
    state.withLock { state in
      let known = state.events.first?.number ?? 1
      let start = number < known ? 0 : min(state.events.count, Int(number - known) + 1)
      return Array(state.events[start...].prefix(countMax))
    }
  }

  /// Of the last event; 0 before the first.
  var last: UInt64 { state.withLock { $0.last } }

  /// Calls `woken` after each new event, on the thread that adds it, until `unfollow` of what this returns.
  func follow(_ notify: @escaping @Sendable () -> Void) -> Int {
    state.withLock { state in
      state.lastFollowerID += 1
      state.followers.append((state.lastFollowerID, notify))
      return state.lastFollowerID
    }
  }

  /// How many are woken; tests wait for it.
  var followerCount: Int { state.withLock { $0.followers.count } }

  func unfollow(_ id: Int) { state.withLock { $0.followers.removeAll { $0.id == id } } }
}

// MARK: - Cluster event reader
//
// One reader of what happens in the cluster, over server-sent events.

/// Writes what its client has not seen yet, as fast as that takes it: what is new, or kept of what it missed.
final class ClusterEventReader: LiveReader {
  var listSlot = 0
  private static let sliceCount = 100

  private let request: Request
  private let exchange: any Exchange
  private let events: ClusterEvents
  private let readers: LiveReaders<ClusterEventReader>
  /// The number of the last event that was written.
  private var lastSent: UInt64
  private var lastWriteTick: Int
  private var following: Int?

  /// - Parameter last: the last event that the client saw, by its id; without one it gets what comes from now on. An id
  ///   of another node, or of this one before it started anew, brings all that are kept.
  init(_ request: Request, _ events: ClusterEvents, after last: String?) {
    self.request = request
    exchange = request.exchange
    self.events = events
    readers = request.loop.clusterReaders
    lastWriteTick = readers.heartbeat.tick
    guard let last, !last.isEmpty else {
      lastSent = events.last
      return
    }
    let parts = last.split(separator: "-")
    let isOurs = parts.count == 2 && parts[0] == String(events.generation)
    lastSent = isOurs ? min(UInt64(parts[1]) ?? 0, events.last) : 0
  }

  func start() {
    if readers.isDraining {
      request.start(200, ReadFormat.events.liveHeaders)
      return exchange.finish(.stopping, retry: readers.settings.errorRetryDelay)
    }
    readers.add(self)
    exchange.onClose = { [self] in close() }
    exchange.onDrain = { [self] in pump() }
    request.start(200, ReadFormat.events.liveHeaders)
    let settings = readers.settings
    let node = request.loop.gateway.cluster.report.node
    send(
      BodyChunk { buffer in
        buffer.writeStaticString("event: open\ndata: {\"node\":")
        JSONText.writeEscapedString(node.text, into: &buffer)
        buffer.writeStaticString(",\"heartbeat_ms\":")
        JSONText.writeDecimal(UInt64(settings.heartbeatInterval.milliseconds), into: &buffer)
        buffer.writeStaticString("}\n")
        SSEText.writeRetry(after: settings.reconnectDelay, into: &buffer)
        SSEText.endEvent(into: &buffer)
      })
    let reader = Confined(self, to: readers.executor)
    following = events.follow { reader.executor.execute { reader.value.pump() } }
    pump()
  }

  private func pump() {
    guard following != nil else { return }
    while exchange.unsentBytes <= readers.settings.unsentBytesMax {
      let slice = events.after(lastSent, countMax: Self.sliceCount)
      guard let first = slice.first, let last = slice.last else { return }
      let missed = first.number - lastSent - 1
      lastSent = last.number
      send(
        BodyChunk(bytesHint: 256 * slice.count) { buffer in
          if missed > 0 { buffer.writeString("event: gap\ndata: {\"missed\":\(missed)}\n\n") }
          for event in slice {
            buffer.writeString("event: \(event.name)\ndata: \(event.data)\n")
            buffer.writeString("id: \(events.generation)-\(event.number)\n")
            SSEText.endEvent(into: &buffer)
          }
        })
    }
  }

  private func send(_ chunk: BodyChunk) {
    lastWriteTick = readers.heartbeat.tick
    exchange.write(chunk)
  }

  func ticked() {
    pump()
    guard exchange.unsentBytes == 0, readers.heartbeat.isDue(since: lastWriteTick) else { return }
    send(LiveEventEncoder.heartbeat(.events(EventFormat())))
  }

  func end() {
    close()
    exchange.finish(.stopping, retry: readers.settings.errorRetryDelay)
  }

  private func close() {
    guard let following else { return }
    events.unfollow(following)
    self.following = nil
    readers.remove(self)
    exchange.onDrain = nil
    exchange.onClose = nil
  }
}
