// Keeps recent cluster membership events and streams them to clients.
import NIOCore
import Synchronization
import Wire

package struct ClusterEvent: Sendable, Equatable {
  /// The sequence number, which starts at 1 and has no gaps.
  package let number: UInt64
  package let name: String
  /// The text of a JSON object.
  package let data: String
}

/// A bounded, thread-safe list of recent events. Each event is encoded once.
package final class ClusterEvents: Sendable {
  /// Enough for days of a quiet cluster, or the busiest minutes of a large one.
  static let countMax = 1000

  private struct State {
    var events: [ClusterEvent] = []
    var last: UInt64 = 0
    var followers: [(id: Int, notify: @Sendable () -> Void)] = []
    var lastFollowerID = 0
  }

  /// Distinguishes the event numbers of this process from those of other nodes and earlier runs.
  let generation: UInt64
  private let state = Mutex(State())

  package init(startedAt: Timestamp) { generation = UInt64(max(0, startedAt.milliseconds)) }

  /// Adds an event about `node`, or about the whole cluster if it is nil. `facts` are additional members of the event's
  /// data.
  package func add(_ name: String, _ node: NodeID?, _ facts: JSONObject = [:], at time: Timestamp) {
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

  /// All retained events.
  package var all: [ClusterEvent] { state.withLock { $0.events } }

  /// Returns up to `countMax` retained events that follow `number`.
  func after(_ number: UInt64, countMax: Int) -> [ClusterEvent] {
    state.withLock { state in
      let known = state.events.first?.number ?? 1
      let start = number < known ? 0 : min(state.events.count, Int(number - known) + 1)
      return Array(state.events[start...].prefix(countMax))
    }
  }

  /// The number of the last event, or 0 if there is none.
  var last: UInt64 { state.withLock { $0.last } }

  /// Calls `notify` after each new event, on the thread that adds it. Returns an ID for `unfollow`.
  func follow(_ notify: @escaping @Sendable () -> Void) -> Int {
    state.withLock { state in
      state.lastFollowerID += 1
      state.followers.append((state.lastFollowerID, notify))
      return state.lastFollowerID
    }
  }

  /// Tests wait for this count to change.
  var followerCount: Int { state.withLock { $0.followers.count } }

  func unfollow(_ id: Int) { state.withLock { $0.followers.removeAll { $0.id == id } } }
}

/// Sends cluster events to one client as server-sent events, starting with any retained events that it missed.
final class ClusterEventReader: LiveReader {
  var listSlot = 0
  private static let sliceCount = 100

  private let request: Request
  let exchange: any Exchange
  private let events: ClusterEvents
  let readers: LiveReaders<ClusterEventReader>
  /// The number of the last event that was written.
  private var lastSent: UInt64
  var lastWriteTick: Int
  private var following: Int?

  /// - Parameter last: The ID of the last event that the client received. Without one, the client gets only new events.
  ///   An ID from another node or an earlier run gets all retained events.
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
      return exchange.finish(.stopping, retry: settings.errorRetryDelay)
    }
    readers.add(self)
    listen()
    request.start(200, ReadFormat.events.liveHeaders)
    sendOpen(["node": request.loop.gateway.cluster.report.node.text])
    let reader = Confined(self, to: readers.executor)
    following = events.follow { reader.executor.execute { reader.value.pump() } }
    pump()
  }

  func pump() {
    guard following != nil else { return }
    while !isSlow {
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

  func ticked() {
    pump()
    if exchange.unsentBytes == 0 { sendHeartbeatIfDue() }
  }

  func end() {
    close()
    exchange.finish(.stopping, retry: settings.errorRetryDelay)
  }

  func close() {
    guard let following else { return }
    events.unfollow(following)
    self.following = nil
    readers.remove(self)
    exchange.removeCallbacks()
  }
}
