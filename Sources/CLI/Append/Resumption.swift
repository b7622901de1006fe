// Where an append of files broke off, in a small file, so that the same command goes on there.
import Glibc
import Wire

/// `$XDG_STATE_HOME/millrace/append/…`, one for each server, stream and list of files. Below 4 KiB, which the kernel
/// writes whole or not at all even when the process is killed.
final class Resumption {
  struct Place: Equatable {
    /// Which of the streams that had or will have the name.
    var incarnation: String
    /// What of the flags changes the records.
    var options: String
    var producer: String
    /// Of the first batch that may not have been appended.
    var sequence: Int
    /// Everything before it has been appended.
    var start: Mark
    /// Where the batches end that may have been appended: they are sent again as they were.
    var ends: [Mark]
  }

  private static let pageBytes = 4096

  let path: String
  private let descriptor: CInt
  /// How long ago an earlier run wrote it.
  private(set) var age = Duration.zero
  private(set) var place: Place?

  /// - Throws: if another command is at it.
  init?(server: Server, stream: String, files: [String]) throws(CommandError) {
    let names = files.map { file in
      guard let whole = realpath(file, nil) else { return file }
      defer { free(whole) }
      return String(cString: whole)
    }
    var text = ([server.url, stream] + names).joined(separator: "\n")
    let digest = text.withUTF8 { Digest.sha256(UnsafeRawBufferPointer($0)) }
    let name = digest.prefix(16).map { byte in
      (byte < 16 ? "0" : "") + String(byte, radix: 16)
    }.joined()
    let home = EnvironmentVariables["HOME"] ?? "."
    let above = EnvironmentVariables["XDG_STATE_HOME"] ?? "\(home)/.local/state"
    path = "\(above)/millrace/append/\(name).json"
    Profiles.makeDirectories(above: path)
    descriptor = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0o600)
    guard descriptor >= 0 else {
      let reason = String(cString: strerror(errno))
      Terminal.error.write(
        "millrace: cannot save progress in \(path): \(reason); this run cannot be resumed if it "
          + "is interrupted\n")
      return nil
    }
    guard flock(descriptor, LOCK_EX | LOCK_NB) == 0 else {
      throw CommandError(
        "another process is already appending the same files to \(stream)",
        hint: "Wait for that process to finish, or stop it and run this command again.")
    }
    read()
  }

  deinit { if descriptor >= 0 { close(descriptor) } }

  private func read() {
    var bytes = [UInt8](repeating: 0, count: Self.pageBytes)
    let count = pread(descriptor, &bytes, bytes.count, 0)
    guard count > 0, let document = bytes[..<count].withUnsafeBytes({ try? JSONValue.parse($0) }),
      document["version"] == 1, let incarnation = document["incarnation"]?.asString,
      let options = document["options"]?.asString, let producer = document["producer"]?.asString,
      let sequence = document["sequence"]?.asInteger,
      let start = document["start"].flatMap(Mark.init),
      let ends = document["ends"]?.asArray?.map(Mark.init), !ends.contains(where: { $0 == nil })
    else { return }
    place = Place(
      incarnation: incarnation, options: options, producer: producer, sequence: Int(sequence),
      start: start, ends: ends.compactMap(\.self))
    var status = stat()
    fstat(descriptor, &status)
    age = .seconds(max(0, time(nil) - status.st_mtim.tv_sec))
  }

  func save(_ place: Place) {
    self.place = place
    let document: JSONValue = [
      "version": 1, "incarnation": .string(place.incarnation), "options": .string(place.options),
      "producer": .string(place.producer), "sequence": .integer(Int64(place.sequence)),
      "start": place.start.json, "ends": .array(place.ends.map(\.json)),
    ]
    var text = Array(document.text().utf8)
    precondition(text.count <= Self.pageBytes, "the resume state must fit in one page")
    text += Array(repeating: 0x20, count: Self.pageBytes - text.count)
    // Nothing is to be done about a full disk: then there is no going on, which costs no record.
    _ = pwrite(descriptor, text, text.count, 0)
  }

  /// Whoever goes on begins anew.
  func forget() {
    ftruncate(descriptor, 0)
    place = nil
  }

  /// All is appended.
  func remove() {
    unlink(path)
    place = nil
  }
}

extension Mark {
  fileprivate var json: JSONValue {
    .array(
      [file, offset, line, Int(checksum), records].map { .integer(Int64($0)) })
  }

  fileprivate init?(_ json: JSONValue) {
    let numbers = json.asArray?.compactMap(\.asInteger) ?? []
    guard numbers.count == 5, let checksum = UInt32(exactly: numbers[3]) else { return nil }
    self.init(
      file: Int(numbers[0]), offset: Int(numbers[1]), line: Int(numbers[2]), checksum: checksum,
      records: Int(numbers[4]))
  }
}
