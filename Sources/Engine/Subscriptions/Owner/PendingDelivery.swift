// A lease that has not been sent to its consumer yet, and the chunks that have been found for its records.
import EngineCore
import Wire

final class PendingDelivery {
  /// The bytes that a response is assumed to add to each record's key and value.
  private static let recordOverheadBytes = 64

  let lease: DispatchLease
  let recipient: ConsumerQueue.Entry
  let session: DispatchSession
  /// The subscription's filter when the records were leased.
  let filter: FilterSpec?
  /// The cache's value when the records were leased.
  private let erasureGeneration: UInt64
  /// The records that are erased or that the filter rejects, with a reason if it raised an error.
  private(set) var rejected: [(id: AckID, reason: String?)] = []
  private(set) var pieces: [Delivery.Piece] = []
  /// Whether every record has its chunk.
  var isComplete = false
  /// Whether the journal allows the delivery. A new batch must wait until its membership is durable.
  var isDurable: Bool
  /// The position, in the lease, of the first record without a chunk.
  private var pieceIndex = 0
  private var pickIndex = 0

  init(_ lease: DispatchLease, to recipient: ConsumerQueue.Entry, in session: DispatchSession) {
    self.lease = lease
    self.recipient = recipient
    self.session = session
    filter = session.owner.subscription.spec.filter
    erasureGeneration = session.cache.erasureGeneration
    isDurable = !lease.isNewBatch
  }

  /// False if the filter has changed or a key was erased, in which case the records must be leased again.
  var isCurrent: Bool {
    filter == session.owner.subscription.spec.filter
      && erasureGeneration == session.stream.erasureGeneration
  }

  /// Returns the first record without a chunk. `add` and `skipRecords` continue from that record.
  func nextMissingRecord() -> (piece: DispatchLease.Piece, offset: Offset)? {
    while pieceIndex < lease.pieces.count {
      let piece = lease.pieces[pieceIndex]
      if pickIndex < piece.picks.count { return (piece, piece.picks[pickIndex].offset) }
      (pieceIndex, pickIndex) = (pieceIndex + 1, 0)
    }
    return nil
  }

  func add(_ chunk: FrameChunk) {
    let piece = takePiece(of: chunk, below: chunk.end)
    if rejected.isEmpty { pieces.append(piece) }
  }

  /// Adds the next records that `evaluation` covers, with their projected values.
  func add(_ chunk: FrameChunk, _ evaluation: Evaluation) {
    let piece = takePiece(of: chunk, below: min(chunk.end, evaluation.range.upperBound))
    var matches: [FilterResult.Match] = []
    for pick in piece.picks {
      let record = pick.offset..<(pick.offset + 1)
      if let match = evaluation.matches(in: record).first {
        matches.append(match)
      } else {
        reject(pick.offset, of: piece, reason: evaluation.failures(in: record).first?.message)
      }
    }
    if rejected.isEmpty { pieces += piece.keeping(matches) }
  }

  private func reject(_ offset: Offset, of piece: Delivery.Piece, reason: String?) {
    let id = AckID(
      track: piece.track, offset: offset, lease: lease.serial, epoch: session.dispatcher.epoch)
    rejected.append((id, reason))
  }

  /// Returns the next records below `end`, after rejecting those that are erased.
  private func takePiece(of chunk: FrameChunk, below end: Offset) -> Delivery.Piece {
    let (piece, start) = (lease.pieces[pieceIndex], pickIndex)
    skipRecords(below: end)
    let picks = piece.picks[start..<pickIndex].map {
      Delivery.Pick(offset: $0.offset, delivery: UInt32(clamping: $0.delivery))
    }
    let part = session.cache.narrow(
      chunk, piece.shardIndex, to: picks[0].offset..<(picks[picks.count - 1].offset + 1))
    var taken = Delivery.Piece(
      track: piece.cursor.rawValue, shardIndex: piece.shardIndex, chunk: part, picks: picks)
    for offset in taken.removeErased() { reject(offset, of: taken, reason: nil) }
    return taken
  }

  func skipRecords(below end: Offset) {
    let picks = lease.pieces[pieceIndex].picks
    var index = pickIndex
    while index < picks.count, picks[index].offset < end { index += 1 }
    pickIndex = index
  }

  /// Removes the records that exceed the recipient's byte limit, except for the first, and returns their IDs.
  func removeExcess() -> [AckID] {
    guard chunkBytes > recipient.bytesMax else { return [] }
    var bytesLeft = recipient.bytesMax
    var isFirst = true
    var excess: [AckID] = []
    let epoch = session.dispatcher.epoch
    for index in pieces.indices {
      let piece = pieces[index]
      var kept = 0
      if bytesLeft > 0 || isFirst {
        piece.forEachRecord { record, _ in
          bytesLeft -= record.value.count + (record.key?.count ?? 0) + Self.recordOverheadBytes
          guard bytesLeft >= 0 || isFirst else { return false }
          isFirst = false
          kept += 1
          return true
        }
      }
      guard kept < piece.picks.count else { continue }
      bytesLeft = 0
      for pick in piece.picks[kept...] {
        excess.append(
          AckID(track: piece.track, offset: pick.offset, lease: lease.serial, epoch: epoch))
      }
      pieces[index].picks.removeLast(piece.picks.count - kept)
    }
    pieces.removeAll { $0.picks.isEmpty }
    return excess
  }

  /// The size of all chunks. A chunk that consecutive pieces share counts once.
  private var chunkBytes: Int {
    pieces.indices.reduce(0) { sum, index in
      let isShared =
        index > 0 && pieces[index - 1].chunk.start == pieces[index].chunk.start
        && pieces[index - 1].chunk.end == pieces[index].chunk.end
        && pieces[index - 1].shardIndex == pieces[index].shardIndex
      return isShared ? sum : sum + pieces[index].chunk.byteCount
    }
  }

  /// Removes the records that were trimmed since they were leased, because a completed trim must hide them.
  func removeTrimmed() {
    for index in pieces.indices {
      let earliest = session.stream.shards[pieces[index].shardIndex].earliest
      if pieces[index].picks[0].offset < earliest {
        pieces[index].picks.removeAll { $0.offset < earliest }
      }
    }
    pieces.removeAll { $0.picks.isEmpty }
  }
}
