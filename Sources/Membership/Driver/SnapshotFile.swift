// Stores the member state that must survive a restart in one small file.
import Glibc
import Logging
import NIOCore
import Synchronization
import Wire

package enum SnapshotFault: Error, Equatable, CustomStringConvertible {
  case system(operation: String, code: CInt)
  /// The file is corrupt or is not a snapshot.
  case unreadable(String)
  /// The file belongs to another member.
  case foreign(MemberID)

  package var description: String {
    switch self {
    case .system(let operation, let code): "\(operation): \(String(cString: strerror(code)))"
    case .unreadable(let reason): reason
    case .foreign(let id): "the file contains the state of member \(id)"
    }
  }
}

/// The file `member.json`, in a directory that one process owns.
///
/// It is a JSON object with the fields version (1), id, generation, peers (id, address) and keys (IDs only). A write
/// syncs a temporary file, renames it and syncs the directory, so a crash leaves either the old or the new contents.
package struct SnapshotFile: Sendable {
  static let name = "member.json"
  static let bytesMax = 1 << 20
  private let directory: String
  private let id: MemberID

  package init(directory: String, id: MemberID) {
    self.directory = directory
    self.id = id
  }

  package var path: String { "\(directory)/\(Self.name)" }

  /// Returns nil if the file does not exist.
  package func read() throws(SnapshotFault) -> Snapshot? {
    let bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(path, bytesMax: Self.bytesMax)
    } catch {
      switch error {
      case .system(_, ENOENT): return nil
      case .system(let operation, let code): throw .system(operation: operation, code: code)
      case .tooLarge: throw .unreadable("the file is larger than \(Self.bytesMax) bytes")
      }
    }
    return try parse(bytes)
  }

  package func write(_ snapshot: Snapshot) throws(SnapshotFault) {
    var buffer = ByteBuffer()
    encode(snapshot, into: &buffer)
    do throws(FileFault) {
      try SmallFile.replace(path, with: buffer.readableBytesView, mode: 0o600)
    } catch {
      guard case .system(let operation, let code) = error else {
        preconditionFailure("a write can fail only with a system error")
      }
      throw .system(operation: operation, code: code)
    }
  }

  private func encode(_ snapshot: Snapshot, into buffer: inout ByteBuffer) {
    buffer.writeString("{\"version\":1,\"id\":\"\(id)\",\"generation\":\(snapshot.generation)")
    buffer.writeString(",\"peers\":[")
    for (index, peer) in snapshot.peers.enumerated() {
      buffer.writeString(index > 0 ? ",\n" : "\n")
      buffer.writeString("{\"id\":\"\(peer.id)\",\"address\":\"\(peer.endpoint)\"}")
    }
    buffer.writeString("],\"keys\":[")
    buffer.writeString(snapshot.keys.map { "\"\($0)\"" }.joined(separator: ","))
    buffer.writeString("]}\n")
  }

  private func parse(_ bytes: [UInt8]) throws(SnapshotFault) -> Snapshot {
    let json: JSONValue
    do throws(JSONFault) {
      json = try JSONValue.parse(ByteBuffer(bytes: bytes))
    } catch {
      throw .unreadable("the file is not valid JSON: \(error.reason) at byte \(error.position)")
    }
    guard json["version"]?.asInteger == 1 else {
      throw .unreadable("the file's format version is not 1")
    }
    guard let owner = json["id"]?.asString.flatMap({ MemberID($0) }),
      let generation = json["generation"]?.asInteger.flatMap({ UInt64(exactly: $0) }),
      let peers = json["peers"]?.asArray, let keys = json["keys"]?.asArray
    else { throw .unreadable("a field is missing or has the wrong type") }
    guard owner == id else { throw .foreign(owner) }
    return Snapshot(
      generation: generation,
      peers: peers.prefix(Snapshot.peersMax).compactMap { peer in
        guard let id = peer["id"]?.asString.flatMap({ MemberID($0) }),
          let endpoint = peer["address"]?.asString.flatMap({ Endpoint($0) })
        else { return nil }
        return Snapshot.Peer(id: id, endpoint: endpoint)
      },
      keys: keys.compactMap { $0.asString.flatMap { UInt32($0, radix: 16) }.map(KeyID.init) })
  }
}

// MARK: - Write scheduling

/// Writes a new generation synchronously. Other changes are coalesced and written in the background, at most once per
/// second. Confined to its event loop.
package final class SnapshotKeeper {
  /// Lets a whole cluster join in one or two writes. A crash loses only recent peer addresses.
  private static let pause = TimeAmount.seconds(1)

  /// Serializes writes, and skips a snapshot whose generation is older than the last one written.
  private final class Writer: Sendable {
    let file: SnapshotFile
    private let last: Mutex<Snapshot>

    init(_ file: SnapshotFile, written: Snapshot) {
      self.file = file
      last = Mutex(written)
    }

    func write(_ snapshot: Snapshot) -> SnapshotFault? {
      last.withLock { last in
        guard snapshot.generation >= last.generation, snapshot != last else { return nil }
        do throws(SnapshotFault) {
          try file.write(snapshot)
          last = snapshot
          return nil
        } catch {
          return error
        }
      }
    }
  }

  private let writer: Writer
  private let loop: any EventLoop
  private let logger: Logger
  private var written: Snapshot
  /// The latest snapshot, which may not be written yet.
  private var newest: Snapshot
  private var isWriting = false
  private var lastFailure: SnapshotFault?

  /// - Parameter written: The current contents of the file.
  package init(_ file: SnapshotFile, written: Snapshot, on loop: any EventLoop, logger: Logger) {
    writer = Writer(file, written: written)
    self.loop = loop
    self.logger = logger
    self.written = written
    newest = written
  }

  /// Saves a snapshot. A new generation is written before this returns, so that no peer sees a generation that a crash
  /// could lose. Other changes are written later.
  package func keep(_ snapshot: Snapshot) {
    newest = snapshot
    if snapshot.generation != written.generation {
      flush()
    } else if !isWriting {
      writeInBackground()
    }
  }

  /// Writes the latest snapshot synchronously.
  package func flush() {
    if newest != written { writeFinished(newest, writer.write(newest)) }
  }

  private func writeInBackground() {
    guard newest != written else { return }
    let snapshot = newest
    isWriting = true
    let writer = writer
    let loop = loop
    let keeper = NIOLoopBound(self, eventLoop: loop)
    BackgroundThread.run {
      let failure = writer.write(snapshot)
      loop.execute {
        keeper.value.writeFinished(snapshot, failure)
        loop.assumeIsolated().scheduleTask(in: Self.pause) {
          keeper.value.isWriting = false
          keeper.value.writeInBackground()
        }
      }
    }
  }

  private func writeFinished(_ snapshot: Snapshot, _ failure: SnapshotFault?) {
    if failure == nil, snapshot.generation >= written.generation { written = snapshot }
    if let failure, failure != lastFailure {
      logger.error(
        "could not save the member state; it will not be available after a restart",
        metadata: ["file": "\(writer.file.path)", "reason": "\(failure)"])
    }
    lastFailure = failure
  }
}
