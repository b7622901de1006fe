// Saves the progress of an append of files, so that the same command can resume it.
import Glibc
import Wire

/// There is one file under `$XDG_STATE_HOME/millrace/append` for each server, stream and list of inputs.
///
/// The first 4 KiB hold the state as padded JSON. The kernel writes one page atomically, even if the process is killed.
/// A fixed-size line follows for each input that was read completely, with the length and checksum of its text.
package final class ResumeFile {
  package struct State {
    /// Distinguishes the stream from earlier and later streams with the same name.
    package var incarnation: String
    /// A checksum of the options that affect the records.
    package var options: String
    var producer: String
    /// The sequence number of the batch that begins at `start`.
    var sequence: Int
    /// All records before this position are appended.
    package var start: FilePosition
    /// The ends of the batches that may be appended. The server deduplicates them only if they are resent unchanged.
    package var batchEnds: [FilePosition]
    /// The format in which the state was saved. Only a run in `ResumeFile.version` can be resumed.
    package var version = ResumeFile.version
  }

  package static let version: Int64 = 2
  private static let pageBytes = 4096
  private static let lineBytes = 32
  /// The types of further columns do not fit in the page, so a resumed run samples them again.
  private static let columnTypesMax = 2500

  private let load: LoadIdentity
  private var descriptor: CInt
  /// The state that an interrupted run left.
  package private(set) var interrupted: State?
  /// When that state was saved, in seconds since the Unix epoch.
  package private(set) var savedAt = 0

  /// Returns nil, after a warning, if the file cannot be created.
  /// - Throws: If another process runs the same command.
  package init?(server: ServerEndpoint, stream: String, files: [String], _ warnings: Warnings)
    throws(CommandError)
  {
    load = LoadIdentity(server: server, stream: stream, files: files)
    let path = load.resumePath
    Profiles.makeDirectories(above: path)
    descriptor = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0o600)
    guard descriptor >= 0 else {
      warnings.report(
        "cannot save progress in \(path): \(String(cString: strerror(errno))); this run cannot be "
          + "resumed if it is interrupted")
      return nil
    }
    guard flock(descriptor, LOCK_EX | LOCK_NB) == 0 else {
      throw CommandError(
        "another process is already appending the same files to \(stream)",
        hint: "Wait for that process to finish, or stop it and run this command again.")
    }
    do throws(FileFault) {
      try load.register()
    } catch {
      warnings.report(
        "cannot save the list of files: \(error.displayText); if this run is interrupted, "
          + "resume it with exactly the same files")
    }
    readState()
  }

  /// Opens the file of another load without locking it.
  private init(other load: LoadIdentity) {
    self.load = load
    descriptor = open(load.resumePath, O_RDWR | O_CLOEXEC)
    readState()
  }

  deinit { if descriptor >= 0 { close(descriptor) } }

  /// Handles the unfinished loads that have appended records from any of this load's files. If this load begins with
  /// all the files that such a load has read, it takes over that progress.
  /// - Parameter restart: Whether to discard their progress instead.
  /// - Throws: If this load would append the same records again.
  package func resolveOverlaps(incarnation: String, restart: Bool) throws(CommandError) {
    let files = Set(load.files)
    for other in load.others.lazy.map(ResumeFile.init(other:)) {
      guard let shared = other.startedFiles(incarnation).first(where: files.contains) else {
        continue
      }
      guard flock(other.descriptor, LOCK_EX | LOCK_NB) == 0 else {
        if restart { continue }
        throw CommandError(
          "another process is already appending \(shared) to this stream",
          hint: "Wait for that process to finish, or stop it and run this command again.")
      }
      if restart {
        other.remove()
        continue
      }
      other.readState()
      let started = other.startedFiles(incarnation)
      guard startedFiles(incarnation).isEmpty, load.files.starts(with: started),
        rename(other.load.resumePath, load.resumePath) == 0
      else {
        throw CommandError(
          "an interrupted run with another list of files has appended records from \(shared)",
          hint: "To resume it, list these files first: \(started.joined(separator: " "))\n"
            + ResumeCheck.restartHint)
      }
      other.load.unregister()
      swap(&descriptor, &other.descriptor)
      readState()
    }
  }

  /// The files from which records may have been appended to this incarnation of the stream.
  private func startedFiles(_ incarnation: String) -> ArraySlice<String> {
    guard let state = interrupted, state.incarnation == incarnation || state.incarnation.isEmpty,
      case let end = state.batchEnds.last ?? state.start, end.records > 0
    else { return [] }
    return load.files.prefix(end.input + (end.offset > 0 ? 1 : 0))
  }

  private func readState() {
    interrupted = read(at: 0, count: Self.pageBytes).flatMap(State.init)
    var status = stat()
    fstat(descriptor, &status)
    savedAt = status.st_mtim.tv_sec
  }

  func save(_ state: State) {
    let types = state.start.columnTypes.prefix(Self.columnTypesMax).map(\.rawValue)
    let document: JSONValue = [
      "version": .integer(Self.version), "incarnation": .string(state.incarnation),
      "options": .string(state.options),
      "producer": .string(state.producer), "sequence": .integer(Int64(state.sequence)),
      "start": state.start.json, "ends": .array(state.batchEnds.map(\.json)),
      "types": .string(String(types)),
    ]
    write(document, at: 0, count: Self.pageBytes)
  }

  /// Records the content of a completed input. Call it before saving a state that is past that input.
  func saveEnd(_ end: FilePosition) {
    write(Self.line(for: end), at: Self.offset(ofLine: end.input), count: Self.lineBytes)
  }

  /// Whether the input had the same content when `saveEnd` was called for it.
  func matchesEnd(_ end: FilePosition) -> Bool {
    read(at: Self.offset(ofLine: end.input), count: Self.lineBytes) == Self.line(for: end)
  }

  /// Discards the interrupted run.
  package func reset() {
    ftruncate(descriptor, 0)
    interrupted = nil
  }

  func remove() {
    unlink(load.resumePath)
    load.unregister()
  }

  private static func offset(ofLine index: Int) -> Int { pageBytes + index * lineBytes }

  private static func line(for end: FilePosition) -> JSONValue {
    [.integer(Int64(end.offset)), .integer(Int64(end.checksum))]
  }

  private func read(at offset: Int, count: Int) -> JSONValue? {
    var bytes = [UInt8](repeating: 0, count: count)
    let length = max(0, pread(descriptor, &bytes, count, off_t(offset)))
    return bytes[..<length].withUnsafeBytes { try? JSONValue.parse($0) }
  }

  private func write(_ document: JSONValue, at offset: Int, count: Int) {
    var bytes = Array(document.text().utf8)
    precondition(bytes.count < count, "the resume state must fit in its slot")
    bytes += Array(repeating: .space, count: count - bytes.count - 1) + [.lineFeed]
    // A failed write, such as on a full disk, prevents resuming but does not affect this run.
    _ = pwrite(descriptor, bytes, count, off_t(offset))
  }
}

extension ResumeFile.State {
  fileprivate init?(_ document: JSONValue) {
    guard let version = document["version"]?.asInteger,
      let incarnation = document["incarnation"]?.asString,
      let options = document["options"]?.asString, let producer = document["producer"]?.asString,
      let sequence = document["sequence"]?.asInteger,
      var start = document["start"].flatMap(FilePosition.init),
      let ends = document["ends"]?.asArray?.map(FilePosition.init), !ends.contains(nil)
    else { return nil }
    start.columnTypes = (document["types"]?.asString ?? "").compactMap(ColumnType.init)
    self.init(
      incarnation: incarnation, options: options, producer: producer, sequence: Int(sequence),
      start: start, batchEnds: ends.compactMap(\.self), version: version)
  }
}

extension FilePosition {
  fileprivate var json: JSONValue {
    .array([input, offset, line, Int(checksum), records].map { .integer(Int64($0)) })
  }

  fileprivate init?(_ json: JSONValue) {
    let numbers = (json.asArray ?? []).compactMap(\.asInteger).map { Int($0) }
    guard numbers.count == 5, numbers.allSatisfy({ $0 >= 0 }),
      let checksum = UInt32(exactly: numbers[3])
    else { return nil }
    self.init(
      input: numbers[0], offset: numbers[1], line: numbers[2], checksum: checksum,
      records: numbers[4])
  }
}
