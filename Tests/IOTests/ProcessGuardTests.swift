// Tests the guard process, including when the server is killed.
import Glibc
import NIOCore
import Testing

@testable import ConnectorRuntime
@testable import IO

@Suite(.serialized, .timeLimit(.minutes(5))) struct GuardSocketsTests {
  /// Acts as a server and waits to be killed. The program inherits its standard output.
  private static let server = """
    import fcntl, os, socket, sys
    guard, folder, order = sys.argv[1:]
    ours, theirs = socket.socketpair()
    lock = os.open(folder, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    ends = [fcntl.fcntl(end, fcntl.F_DUPFD, 20) for end in (0, 1, 2, theirs.fileno(), lock)]
    closing = [(os.POSIX_SPAWN_CLOSE, end) for end in {ours.fileno(), *ends} if end > 4]
    os.posix_spawn(guard, [guard, "guard", folder], {}, file_actions=[
        (os.POSIX_SPAWN_DUP2, end, number) for number, end in enumerate(ends)] + closing)
    ours.sendall(bytes.fromhex(order))
    for end in ends + [0, 1, 2, lock]: os.close(end)
    theirs.close()
    ours.recv(1 << 30, socket.MSG_WAITALL)
    """

  @Test func `nothing outlives a server that is killed`() async throws {
    let stand = try ProcessHarness()
    let folder = try RunFolder(in: stand.host.runs)
    flock(folder.lock, LOCK_UN)
    var instructions = ByteBuffer()
    GuardInstructions(
      command: ["/bin/sh", "-c", "trap '' TERM; setsid sleep 1000 & echo up; wait"],
      environment: ["PATH=/usr/bin:/bin"]
    ).write(to: &instructions)
    let server = try SpawnedGuard(
      [
        "/usr/bin/env", "python3", "-c", Self.server, ProcessHarness.program, folder.path,
        instructions.readableBytesView.map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }
          .joined(),
      ], environment: [:], lock: folder.lock)
    #expect(readAll(server.output, until: "up\n") == "up\n")
    kill(server.process, SIGKILL)
    // The pipe closes once every process that could write to it has exited.
    #expect(readAll(server.output) == "")
    // The guard holds the lock until it exits.
    flock(folder.lock, LOCK_EX)
    #expect(stand.leftovers == [])
    waitpid(server.process, nil, 0)
    for end in [folder.lock, server.input, server.output, server.errors, server.controlSocket] {
      close(end)
    }
    try await stand.close()
  }

  @Test func `only unlocked directories are removed as leftovers`() async throws {
    let stand = try ProcessHarness()
    let used = try RunFolder(in: stand.host.runs)
    let left = try RunFolder(in: stand.host.runs)
    try RunFolder.write(ByteBuffer(string: "secret"), to: left.path + "/config", mode: 0o600)
    close(left.lock)
    removeLeftovers(of: stand, but: 1)
    #expect(stand.leftovers.map { stand.host.runs + "/" + $0 } == [used.path])
    close(used.lock)
    removeLeftovers(of: stand, but: 0)
    try await stand.close()
  }

  /// A process that another test is spawning inherits all locks until it calls exec.
  private func removeLeftovers(of stand: ProcessHarness, but count: Int) {
    while stand.leftovers.count > count { stand.host.removeLeftovers() }
  }

  @Test func `a run ends if its guard cannot be started`() async throws {
    let stand = try ProcessHarness(guardCommand: ["/nowhere/millrace", "guard"])
    let seen = await stand.run(ProcessHarness.shell("echo up"))
    #expect(
      seen.end.cause == .notStarted("cannot start /nowhere/millrace: No such file or directory"))
    try await stand.close()
  }

  @Test func `only a server can start a guard`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessPlan(program: .command([ProcessHarness.program, "guard", "/tmp/any"]), arguments: []))
    #expect(seen.end.cause == .exited(64))
    #expect(
      seen.errorLines == ["millrace guard is an internal command that only the server can start"])
    try await stand.close()
  }

  /// Simulates docker: the container keeps running when the program that started it is killed.
  private static let runtime = """
    #!/bin/sh
    case $1 in
    run)
      trap '' TERM
      setsid sleep 1000 & echo $! > $0.container
      echo "$@"; cat files/config.json
      wait ;;
    kill) echo "$2" > $0.killed; kill -9 $(cat $0.container) ;;
    esac
    """

  @Test func `an image gets files and limits, and is killed by name`() async throws {
    let stand = try ProcessHarness()
    let runtime = stand.host.runs + ".runtime"
    try RunFolder.write(ByteBuffer(string: Self.runtime), to: runtime, mode: 0o700)
    var plan = ProcessPlan(
      program: .image("some/source:1", runtime: runtime),
      arguments: [.text("read"), .file(name: "config.json", contents: ByteBuffer(string: "{}\n"))])
    plan.environment = [("TOKEN", "secret")]
    plan.limits.memoryBytes = 5 << 20
    plan.limits.processors = 0.5
    let seen = await stand.run(
      plan, line: { process, line in if line == "{}" { process.stop(maxWait: .zero) } })
    let message = try #require(seen.lines.first).split(separator: " ").map(String.init)
    let name = message[5]
    #expect(name.hasPrefix("millrace-run-"))
    #expect(
      message == [
        "run", "--rm", "-i", "--init", "--name", name, "-v",
        "\(stand.host.runs)/\(name)/files:/millrace", "--memory", "5242880", "--cpus", "0.5",
        "-e", "PYTHONUNBUFFERED", "-e", "TOKEN", "some/source:1", "read", "/millrace/config.json",
      ])
    let killed = open(runtime + ".killed", O_RDONLY)
    #expect(readAll(killed) == name + "\n")
    close(killed)
    for end in ["", ".killed", ".container"] { unlink(runtime + end) }
    try await stand.close()
  }

  @Test func `the guard's instructions round-trip through their encoding`() throws {
    var instructions = GuardInstructions(command: ["a", "", "ü b"], environment: ["A=b"])
    instructions.memoryBytesMax = 5
    instructions.killContainer = ["docker", "kill", "x"]
    var bytes = ByteBuffer()
    instructions.write(to: &bytes)
    #expect(bytes.readInteger(as: UInt32.self) == UInt32(bytes.readableBytes))
    #expect(GuardInstructions(reading: &bytes) == instructions)
  }
}

/// Reads until the end of the output or until `mark` arrives.
private func readAll(_ descriptor: CInt, until mark: String? = nil) -> String {
  var text = ""
  var chunk = [UInt8](repeating: 0, count: 4096)
  while text != mark {
    let count = read(descriptor, &chunk, chunk.count)
    guard count > 0 else { break }
    text += String(decoding: chunk[..<count], as: UTF8.self)
  }
  return text
}
