// Tracks the streams that a multi-stream read selects, and queues those that it has not begun to read.
import DequeModule
import GatewayCore
import Synchronization
import Wire

/// Only the first pass and a change of scopes list the catalog. After that, the cost is one lookup per created or
/// deleted stream, however many finished streams a prefix has.
final class StreamRoster {
  /// The names that the catalog has reported. Thread-safe.
  private final class Notifications: Sendable {
    private static let countMax = 10_000
    /// Nil after an overflow, which requires a new listing.
    private let names = Mutex<[String]?>([])

    /// Returns whether this is the first name since `take`.
    func add(_ name: String) -> Bool {
      names.withLock { names in
        if names?.count == Self.countMax { names = nil } else { names?.append(name) }
        return names?.count == 1
      }
    }

    func take() -> [String]? { names.withLock { exchange(&$0, with: []) } }
  }

  private let request: Request
  private let selection: StreamSelection
  private let notifications = Notifications()
  private var watch: StreamWatch?
  private var incarnations: [String: UInt64] = [:]
  /// The selected streams by incarnation.
  private(set) var streams: [UInt64: Stream] = [:]
  /// The names whose entry in the catalog may differ from `streams`.
  private var unchecked: Deque<String> = []
  private var needsListing = false
  /// Applies to `streams` whenever `unchecked` is empty.
  private var order: CreationOrder
  /// The streams that wait to be read, in order of creation.
  private var queues: (open: Deque<Stream>, closed: Deque<Stream>) = ([], [])
  var scopes: Scopes { didSet { needsListing = true } }

  /// - Parameter notify: Is called on any thread when `collectChanges` has work.
  init(_ request: Request, _ selection: StreamSelection, notify: @escaping @Sendable () -> Void)
    throws(Problem)
  {
    self.request = request
    self.selection = selection
    scopes = request.access.scopes
    order = CreationOrder(for: request)
    watch = request.engine.watchStreams(prefixes: selection.prefixes) { [notifications] in
      if notifications.add($0) { notify() }
    }
    for stream in try selection.streams(in: request.engine, for: scopes) {
      (incarnations[stream.name], streams[stream.incarnation]) = (stream.incarnation, stream)
    }
  }

  // MARK: Changes

  var hasChanges: Bool { !unchecked.isEmpty }

  func collectChanges() throws(Problem) {
    order = CreationOrder(for: request)
    if let names = notifications.take(), !needsListing { return unchecked += names }
    needsListing = false
    let listed = try selection.streams(in: request.engine, for: scopes)
    unchecked =
      Deque(incarnations.keys) + sorted(listed.filter { incarnations[$0.name] == nil }).map(\.name)
  }

  /// Applies the next change, and queues the stream if it is new. Returns the stream that it removed, if any.
  func applyChange() throws(Problem) -> Stream? {
    guard let name = unchecked.popFirst(), selection.includes(name) else { return nil }
    let current = scopes.allow(.readStreams, on: name) ? request.engine.stream(named: name) : nil
    guard current?.incarnation != incarnations[name] else { return nil }
    let removed = incarnations.removeValue(forKey: name).flatMap { streams.removeValue(forKey: $0) }
    incarnations.shrinkIfSparse()
    streams.shrinkIfSparse()
    if let current {
      _ = try ReadTarget(current, nil, ReadQuery())
      (incarnations[name], streams[current.incarnation]) = (current.incarnation, current)
      enqueue(current)
    }
    return removed
  }

  // MARK: Queues

  var firstOpen: Stream? { queues.open.first }
  var firstClosed: Stream? { queues.closed.first }

  func sorted(_ streams: [Stream]) -> [Stream] { streams.sorted(by: precedes) }

  private func precedes(_ one: Stream, _ other: Stream) -> Bool {
    (order.rank(of: one), one.incarnation) < (order.rank(of: other), other.incarnation)
  }

  private func position(of stream: Stream, in queue: Deque<Stream>) -> Int {
    queue.partitionPoint { precedes($0, stream) }
  }

  /// The closed streams of a list count as open, because they keep their entries in the cursor.
  func enqueue(_ stream: Stream) {
    if stream.isClosed, selection.names.isEmpty {
      queues.closed.insert(stream, at: position(of: stream, in: queues.closed))
    } else {
      queues.open.insert(stream, at: position(of: stream, in: queues.open))
    }
  }

  /// Returns false if the stream was not queued.
  @discardableResult
  func dequeue(_ stream: Stream) -> Bool {
    func remove(from queue: inout Deque<Stream>) -> Bool {
      let index = position(of: stream, in: queue)
      guard index < queue.count, queue[index].incarnation == stream.incarnation else {
        return false
      }
      queue.remove(at: index)
      return true
    }
    return remove(from: &queues.open) || remove(from: &queues.closed)
  }

  /// Keeps the list of `finished` short. A read of up to 500 streams keeps it whole, to identify each removed stream.
  func compact(_ finished: inout StreamSet) {
    guard finished.isLarge, !hasChanges, streams.count > StreamSelection.shardsMax else { return }
    finished.replaceList(
      with: finished.listed.compactMap { streams[$0] },
      summarizing: order.isOld(excluding: [firstOpen, firstClosed].compactMap { $0 }))
  }
}
