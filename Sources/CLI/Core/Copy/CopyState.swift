// The saved progress of `millrace streams copy`.
import Glibc
import Wire

package struct CopyState {
  /// Identifies the source and the destination, so that a recreated stream starts a new copy.
  package var streams: [String]
  /// For each source shard, the offset before which everything has been copied.
  package var positions: [Int]
  /// For each destination shard, its tail once the records before `positions` were appended.
  package var tails: [Int]
  /// The source records from `positions[shard]` up to `end` may have been appended in part.
  package var pending: (shard: Int, end: Int)?
  /// While the rows of a table are being copied, the token of their next page. It is empty for the first page.
  package var rowsToken: String?

  package init(
    streams: [String], positions: [Int], tails: [Int], pending: (shard: Int, end: Int)? = nil
  ) {
    self.streams = streams
    self.positions = positions
    self.tails = tails
    self.pending = pending
  }
}

/// A file under `$XDG_STATE_HOME/millrace/copy`, locked while this object exists.
package final class CopyStateFile {
  private let path: String
  private let lock: CInt

  /// - Parameter names: the servers and streams of the copy.
  package init(for names: [String]) throws(CommandError) {
    let home =
      EnvironmentVariables["XDG_STATE_HOME"]
      ?? "\(EnvironmentVariables["HOME"] ?? ".")/.local/state"
    let name = String(KeyHash.xxh64(names.joined(separator: "\n")), radix: 16)
    path = "\(home)/millrace/copy/\(name).json"
    Profiles.makeDirectories(above: path)
    lock = open(path + ".lock", O_RDWR | O_CREAT | O_CLOEXEC, 0o600)
    guard lock >= 0 else { throw failure("write", String(cString: strerror(errno))) }
    guard flock(lock, LOCK_EX | LOCK_NB) == 0 else {
      throw CommandError(
        "another process is already running the same copy",
        hint: "Wait for that process to finish, or stop it and run this command again.")
    }
  }

  deinit { if lock >= 0 { close(lock) } }

  package func read() throws(CommandError) -> CopyState? {
    let json: JSONValue?
    do throws(FileFault) {
      json = JSONValue.parsing(try SmallFile.read(path, bytesMax: 1 << 20))
    } catch {
      if case .system(_, ENOENT) = error { return nil }
      throw failure("read", error.displayText)
    }
    func numbers(_ name: String) -> [Int] {
      (json?[name]?.asArray ?? []).compactMap { $0.asInteger.map(Int.init) }
    }
    let (positions, pending) = (numbers("positions"), numbers("pending"))
    guard json?["version"] == 1, let streams = json?["streams"]?.asArray,
      pending.isEmpty || (pending.count == 2 && positions.indices.contains(pending[0]))
    else {
      throw CommandError(
        "the saved progress in \(path) is not valid",
        hint: "Use --restart to copy from the beginning.")
    }
    var state = CopyState(
      streams: streams.map(\.displayText), positions: positions, tails: numbers("tails"),
      pending: pending.isEmpty ? nil : (pending[0], pending[1]))
    state.rowsToken = json?["rows_token"]?.asString
    return state
  }

  /// The state is durable when this returns.
  func write(_ state: CopyState) throws(CommandError) {
    func array(_ numbers: [Int]) -> JSONValue { .array(numbers.map { .integer(Int64($0)) }) }
    let json: JSONValue = [
      "version": 1, "streams": .array(state.streams.map { .string($0) }),
      "positions": array(state.positions), "tails": array(state.tails),
      "pending": array(state.pending.map { [$0.shard, $0.end] } ?? []),
      "rows_token": state.rowsToken.map(JSONValue.string) ?? .null,
    ]
    do throws(FileFault) {
      try SmallFile.replace(path, with: json.text().utf8, mode: 0o600)
    } catch {
      throw failure("write", error.displayText)
    }
  }

  private func failure(_ action: String, _ reason: String) -> CommandError {
    CommandError(
      "cannot \(action) the progress file \(path): \(reason)",
      hint: "Set XDG_STATE_HOME to a writable directory.")
  }
}
