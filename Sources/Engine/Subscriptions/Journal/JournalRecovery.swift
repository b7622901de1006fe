// Rebuilds a subscription's state from its journal, page by page.
import Wire

/// Assembles snapshots from their parts and applies the change sets that follow them.
struct JournalRecovery {
  private var builder: DispatchStateBuilder?
  /// The bytes of a snapshot whose last part has not been read yet.
  private var parts: [UInt8] = []
  private var nextPart = 0
  private var partsBytes = 0
  /// The size of the frames of the last snapshot.
  private(set) var snapshotBytes = 0
  private(set) var bytesSinceSnapshot = 0
  private(set) var notes = JournalNotes()
  /// The offset at which the next page must start.
  private(set) var offset: Offset

  /// - Parameter first: The initial state if the journal was never trimmed. If it is nil, the journal must start with a
  ///   snapshot.
  init(from offset: Offset, first: DispatchState?) {
    self.offset = offset
    builder = first.map { DispatchStateBuilder($0) }
  }

  /// - Throws: The offset and the reason if a record is invalid.
  mutating func read(_ chunk: FrameChunk) throws(JournalCorruption) {
    var corruption: JournalCorruption?
    let frameBytes = chunk.byteCount / max(1, chunk.end.distance(from: chunk.start))
    chunk.forEachRecord(from: offset) { record in
      do throws(FormatFault) {
        let parts = try apply(record.value, frameBytes: frameBytes)
        let start = parts.map { Offset(record.offset.rawValue + 1 - UInt64($0)) }
        notes.read(record, bytes: frameBytes, snapshotStart: start)
        offset = record.offset + 1
        return true
      } catch {
        corruption = JournalCorruption(offset: record.offset, reason: error.description)
        return false
      }
    }
    if let corruption { throw corruption }
  }

  /// Returns the state after all pages that were read.
  func state() throws(JournalCorruption) -> DispatchState {
    guard let builder else {
      throw JournalCorruption(
        offset: offset, reason: "the journal was trimmed and contains no snapshot")
    }
    return builder.state
  }

  /// Returns the number of parts of the snapshot that the record completes, if it completes one.
  private mutating func apply(
    _ record: UnsafeRawBufferPointer, frameBytes: Int
  ) throws(FormatFault) -> Int? {
    switch try JournalReader.entry(record) {
    case .changes(let changes):
      // Discard an incomplete snapshot. The records before it contain the same state.
      nextPart = 0
      guard builder != nil else {
        throw FormatFault(position: 0, what: "state changes without a preceding snapshot")
      }
      builder!.apply(changes)
      bytesSinceSnapshot += frameBytes
      return nil
    case .snapshotPart(let index, let count, let bytes):
      if index == 0 { (parts, nextPart, partsBytes) = ([], 0, 0) }
      guard index == nextPart else {
        throw FormatFault(position: 0, what: "snapshot part out of order")
      }
      parts += bytes
      nextPart += 1
      partsBytes += frameBytes
      guard nextPart == count else { return nil }
      builder = DispatchStateBuilder(try JournalReader.state(parts))
      (snapshotBytes, bytesSinceSnapshot) = (partsBytes, 0)
      (parts, nextPart, partsBytes) = ([], 0, 0)
      return count
    }
  }
}

/// The error for a journal whose contents are invalid.
struct JournalCorruption: Error, Equatable {
  /// The offset of the invalid record.
  var offset: Offset
  var reason: String
}
