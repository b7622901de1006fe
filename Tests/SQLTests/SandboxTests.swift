// Tests that the restrictions of workers deny what they should. Each applies only to the thread that installs it.
import Glibc
import Testing
import Wire

@testable import SQL

@Suite struct SandboxTests {
  /// Returns the results through a pipe, because resuming a task can need calls that the restrictions deny.
  private func onOwnThread(_ body: @escaping @Sendable () throws -> [CInt]) throws -> [CInt] {
    var ends: [CInt] = [-1, -1]
    try #require(pipe(&ends) == 0)
    defer { close(ends[0]) }
    BackgroundThread.run { [output = ends[1]] in
      let setNoNewPrivileges = 38
      SystemCall.prctl(setNoNewPrivileges, 1)
      _ = (try? body())?.withUnsafeBytes { write(output, $0.baseAddress, $0.count) }
      close(output)
    }
    var codes = [CInt](repeating: -1, count: 16)
    let count = codes.withUnsafeMutableBytes { read(ends[0], $0.baseAddress, $0.count) }
    return Array(codes.prefix(max(count, 0) / MemoryLayout<CInt>.size))
  }

  /// Returns the `errno` of opening a file that every process can read, or 0.
  private static func openFailure() -> CInt {
    let file = open("/dev/null", O_RDONLY)
    guard file >= 0 else { return errno }
    return close(file)
  }

  @Test(arguments: [false, true])
  func `seccomp denies sockets, signals, programs and executable memory`(allowsFiles: Bool) throws {
    let codes = try onOwnThread {
      try SeccompFilter(allowsFiles: allowsFiles).install()
      func failure(_ result: CInt) -> CInt { result < 0 ? errno : 0 }
      func mapFailure(_ protection: CInt) -> CInt {
        mmap(nil, 4096, protection, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) == MAP_FAILED ? errno : 0
      }
      return [
        failure(socket(AF_UNIX, CInt(SOCK_STREAM.rawValue), 0)), failure(kill(getpid(), 0)),
        failure(execv("/nonexistent", [nil])), mapFailure(PROT_EXEC), mapFailure(PROT_READ),
        Self.openFailure(),
      ]
    }
    #expect(codes == [EPERM, EPERM, EPERM, EPERM, 0, allowsFiles ? 0 : EPERM])
  }

  @Test func `Landlock denies files outside the working directory`() throws {
    let codes = try onOwnThread {
      [try Sandbox.confine(toWorkingDirectory: true) ? 1 : 0, Self.openFailure()]
    }
    #expect(codes == [1, EACCES] || codes == [0, 0])
  }
}
