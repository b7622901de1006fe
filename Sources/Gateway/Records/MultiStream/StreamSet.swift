// A set of closed streams that takes little space in a cursor.
import GatewayCore
import NIOCore
import Wire

/// Lists streams by incarnation. When the list grows large, its owner folds the older streams into a *summary*, which
/// has a constant size and covers every stream that is not newer than those.
struct StreamSet {
  /// Bounds the memory for decoding a cursor.
  private static let listedMax = 100_000

  /// In ascending order.
  private(set) var listed: [UInt64] = [] { didSet { encodedList = GapCoding.encode(listed) } }
  private var encodedList = GapCoding.encode([])
  /// The number of streams in the summary.
  var summarizedCount = 0
  /// The greatest incarnation and creation time in the summary. They are kept if it becomes empty.
  private var newest: (incarnation: UInt64, createdAt: Int64) = (0, 0)

  init() {}

  var hasSummary: Bool { summarizedCount > 0 }
  var isEmpty: Bool { listed.isEmpty && !hasSummary }
  /// Whether the list takes too much space in each event, or too much time to encode after each change.
  var isLarge: Bool { encodedList.count > 96 || listed.count > 2048 }

  private func index(of incarnation: UInt64) -> Int { listed.partitionPoint { $0 < incarnation } }

  func lists(_ incarnation: UInt64) -> Bool {
    listed.dropFirst(index(of: incarnation)).first == incarnation
  }

  func covers(_ stream: Stream) -> Bool {
    hasSummary && stream.incarnation <= newest.incarnation
      && stream.createdAt.milliseconds <= newest.createdAt
      || lists(stream.incarnation)
  }

  mutating func insert(_ incarnation: UInt64) {
    if !lists(incarnation) { listed.insert(incarnation, at: index(of: incarnation)) }
  }

  /// The stream must be in the set.
  mutating func remove(_ incarnation: UInt64) {
    if lists(incarnation) {
      listed.remove(at: index(of: incarnation))
    } else {
      summarizedCount = max(0, summarizedCount - 1)
    }
  }

  /// Replaces the list with `streams`, of which those that satisfy `isOld` go into the summary.
  mutating func replaceList(with streams: [Stream], summarizing isOld: (Stream) -> Bool) {
    for stream in streams where isOld(stream) {
      summarizedCount += 1
      newest = (
        max(newest.incarnation, stream.incarnation),
        max(newest.createdAt, stream.createdAt.milliseconds)
      )
    }
    listed = streams.filter { !isOld($0) }.map(\.incarnation).sorted()
  }

  func write(into buffer: inout ByteBuffer) {
    buffer.putVarint(UInt64(encodedList.count))
    buffer.writeBytes(encodedList)
    buffer.putVarint(UInt64(summarizedCount))
    guard hasSummary else { return }
    buffer.putVarint(newest.incarnation)
    buffer.putVarint(UInt64(newest.createdAt))
  }

  init?(reading buffer: inout ByteBuffer) {
    guard let length = buffer.takeVarint(), length <= buffer.readableBytes,
      let bytes = buffer.readBytes(length: Int(length)),
      let numbers = GapCoding.decode(bytes, countMax: Self.listedMax),
      let count = buffer.takeVarint(), count <= UInt32.max
    else { return nil }
    (listed, encodedList, summarizedCount) = (numbers, bytes, Int(count))
    guard hasSummary else { return }
    guard let incarnation = buffer.takeVarint(), let time = buffer.takeVarint() else { return nil }
    newest = (incarnation, Int64(clamping: time))
  }
}

/// An order of streams in which no stream that appears later can precede `settledRank`. A summary is safe up to there.
struct CreationOrder {
  /// Covers the duration of a creation and the skew between the clocks of nodes.
  private static let clusterMarginMilliseconds: Int64 = 120_000

  private let isClustered: Bool
  let settledRank: Int64

  /// Create this value before reading the catalog or its changes.
  init(for request: Request) {
    isClustered = request.engine.isClustered
    settledRank =
      isClustered
      ? request.loop.gateway.clock.now.milliseconds - Self.clusterMarginMilliseconds
      : Int64(clamping: request.engine.announcedIncarnation)
  }

  /// Each node of a cluster allocates incarnations from its own block, so they are ordered only on a single server.
  func rank(of stream: Stream) -> Int64 {
    isClustered ? stream.createdAt.milliseconds : Int64(clamping: stream.incarnation)
  }

  /// Returns whether a stream can be summarized without covering `excluded` or a future stream.
  func isOld(excluding excluded: [Stream]) -> (Stream) -> Bool {
    let rankMax = excluded.reduce(settledRank) { min($0, rank(of: $1) - 1) }
    return { rank(of: $0) <= rankMax }
  }
}
