// Tests `ConnectorProcess` with real processes.
import Glibc
import NIOCore
import Samples
import Testing

@testable import ConnectorRuntime
@testable import IO

@Suite(.serialized, .timeLimit(.minutes(5))) struct ProcessSocketsTests {
  @Test func `lines arrive in order, followed by one exit, and nothing is left behind`()
    async throws
  {
    let stand = try ProcessHarness()
    let seen = await stand.run(ProcessHarness.shell("echo one; echo two; echo oops >&2; exit 3"))
    #expect(seen.lines == ["one", "two"])
    #expect(seen.errorLines == ["oops"])
    #expect(seen.end == ProcessEnd(cause: .exited(3), wasStopped: false))
    try await stand.close()
  }

  @Test func `a last line without a line break is delivered`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(ProcessHarness.shell("printf 'one\\r\\n\\nhalf'"))
    #expect(seen.lines == ["one\r", "", "half"])
    try await stand.close()
  }

  @Test func `the program receives its input and the end of it`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(ProcessHarness.shell("cat; echo end")) { process in
      process.write(ByteBuffer(string: "a\nb\n"))
      process.closeInput()
    }
    #expect(seen.lines == ["a", "b", "end"])
    #expect(seen.end.cause == .exited(0))
    try await stand.close()
  }

  @Test func `the program has private files while it runs, and a minimal environment`() async throws
  {
    let stand = try ProcessHarness()
    var plan = ProcessHarness.shell("cat $1; stat -c %a $1 $(dirname $1); echo $2; pwd; env | sort")
    plan.arguments = [
      .file(name: "config.json", contents: ByteBuffer(string: "{}\n")), .text("more"),
    ]
    plan.environment = [("A", "b")]
    let seen = await stand.run(plan)
    #expect(seen.lines.prefix(4) == ["{}", "600", "700", "more"])
    #expect(seen.lines.dropFirst(4).first?.hasPrefix(stand.host.runs) == true)
    let names = seen.lines.dropFirst(5).map { $0.prefix { $0 != "=" } }
    #expect(names == ["A", "HOME", "MILLRACE_RUN", "PATH", "PWD", "PYTHONUNBUFFERED"])
    try await stand.close()
  }

  @Test func `a program starts with three descriptors and all signals`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessHarness.shell(
        "cd /proc/self/fd; echo *; awk '/Sig(Blk|Ign)/ { print $2 }' /proc/self/status"))
    // The shell's `echo *` opens one more descriptor to read the directory.
    #expect(seen.lines.first == "0 1 2 3")
    // The C library reserves the real-time signals 32 and 33.
    let masks = seen.lines.dropFirst().map { UInt64($0, radix: 16).map { $0 & 0x7fff_ffff } }
    #expect(masks == [0, 0])
    try await stand.close()
  }

  /// Runs in a separate process that closes a low descriptor, so that the directory's lock gets that number.
  @Test func `a program starts even if a low descriptor number is free`() async {
    await #expect(processExitsWith: .success) {
      let stand = try ProcessHarness()
      close(0)
      #expect(await stand.run(ProcessHarness.shell("echo one")).lines == ["one"])
      try await stand.close()
    }
  }

  @Test(arguments: ["/nowhere/program", "/etc/passwd"])
  func `a program that cannot be started reports the reason`(program: String) async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(ProcessPlan(program: .command([program]), arguments: []))
    guard case .notStarted(let why) = seen.end.cause else {
      Issue.record("it ended with \(seen.end)")
      return
    }
    #expect(why.hasPrefix("cannot start \(program): "))
    try await stand.close()
  }

  @Test func `stop terminates a program gracefully`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessHarness.shell("trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 0.05; done"),
      line: { process, line in if line == "up" { process.stop() } })
    #expect(seen.lines == ["up", "bye"])
    #expect(seen.end == ProcessEnd(cause: .exited(0), wasStopped: true))
    try await stand.close()
  }

  @Test func `a program that ignores SIGTERM is killed`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessHarness.shell("trap '' TERM; echo up; while :; do sleep 0.05; done"),
      line: { process, _ in process.stop(maxWait: .milliseconds(100)) })
    #expect(seen.end == ProcessEnd(cause: .signalled(SIGKILL), wasStopped: true))
    try await stand.close()
  }

  @Test func `a program can be stopped before it has started`() async throws {
    let stand = try ProcessHarness()
    for _ in 0..<(isLong ? 20 : 5) {
      let seen = await stand.run(ProcessHarness.shell("exec sleep 1000"), begun: { $0.stop() })
      #expect(seen.end == ProcessEnd(cause: .signalled(SIGTERM), wasStopped: true))
    }
    try await stand.close()
  }

  @Test func `a program's leftover processes are killed in any session`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(ProcessHarness.shell("setsid sleep 1000 & echo $!; exit 0"))
    #expect(seen.end.cause == .exited(0))
    let grandchild = try #require(seen.lines.first.flatMap { pid_t($0) })
    #expect(!ProcessHarness.isAlive(grandchild))
    try await stand.close()
  }

  @Test func `the server kills all processes of a run whose guard is killed`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessHarness.shell("setsid sleep 1000 & echo $!; echo $PPID; exec sleep 1000"),
      line: { _, line in
        // Wait for the second line.
        guard let number = pid_t(line), ProcessHarness.program(of: number) == ProcessHarness.program
        else { return }
        kill(number, SIGKILL)
      })
    #expect(seen.end.cause == .signalled(SIGKILL))
    let grandchild = try #require(seen.lines.first.flatMap { pid_t($0) })
    #expect(!ProcessHarness.isAlive(grandchild))
    try await stand.close()
  }

  @Test func `an endless line ends the run with bounded memory`() async throws {
    let stand = try ProcessHarness()
    var plan = ProcessHarness.shell("echo one; head -c 100000000 /dev/zero; sleep 1000")
    plan.lineBytesMax = 1 << 20
    let seen = await stand.run(plan)
    #expect(seen.lines == ["one"])
    #expect(seen.end == ProcessEnd(cause: .lineTooLong, wasStopped: false))
    try await stand.close()
  }

  /// Runs in a separate process, so that other tests do not affect the memory measurement.
  @Test func `a program blocks on a slow reader, whose memory stays flat`() async {
    let ended = await #expect(processExitsWith: .success, observing: [\.standardOutputContent]) {
      let stand = try ProcessHarness()
      let before = residentBytes()
      let loop = stand.loop
      let seen = await stand.run(
        ProcessHarness.shell("yes $(printf %01000d 0) | head -c 200200000"), keepsLines: false,
        line: { process, _ in
          process.pauseReading()
          loop.assumeIsolated().scheduleTask(in: .microseconds(100)) { process.resumeReading() }
        })
      let grown = residentBytes() - before
      // A failed `#expect` in this process would lose its message and line number.
      if seen.byteCount != 200_200_000 || seen.end.cause != .exited(0) || grown >= 64 << 20 {
        print("memory grew by \(grown) bytes; \(seen)")
      }
      try await stand.close()
    }
    #expect(String(decoding: ended?.standardOutputContent ?? [], as: UTF8.self) == "")
  }

  @Test(arguments: ["exec yes", "exit 0"])
  func `a stopped run ends even while reading is paused`(rest: String) async throws {
    let stand = try ProcessHarness()
    let loop = stand.loop
    let seen = await stand.run(
      ProcessHarness.shell("echo one; sleep 0.1; echo two; \(rest)"), keepsLines: false,
      line: { process, _ in
        process.pauseReading()
        loop.assumeIsolated().scheduleTask(in: .milliseconds(300)) { process.stop() }
      })
    #expect(seen.byteCount >= 8)
    #expect(seen.end.wasStopped)
    try await stand.close()
  }

  @Test func `a flood on standard error does not delay standard output`() async throws {
    let count = isLong ? 1_000_000 : 50_000
    let stand = try ProcessHarness()
    let seen = await stand.run(ProcessHarness.shell("yes oops | head -\(count) >&2; echo done"))
    #expect(seen.lines == ["done"])
    #expect(seen.errorLines.count == count)
    try await stand.close()
  }

  @Test func `input to a program that does not read is subject to backpressure`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessHarness.shell("echo up; read go; wc -c"),
      begun: { process in
        process.write(ByteBuffer(string: "go\n"))
        process.write(ByteBuffer(repeating: 0, count: 4 << 20))
        #expect(process.unsentBytes > ConnectorProcess.unsentBytesHigh)
        process.closeInput()
      })
    #expect(seen.lines == ["up", "\(4 << 20)"])
    #expect(seen.takesMoreCount == 1)
    try await stand.close()
  }

  @Test func `writing to a program that closed its input is harmless`() async throws {
    let stand = try ProcessHarness()
    let seen = await stand.run(
      ProcessHarness.shell("exec <&-; echo closed; sleep 0.1"),
      line: { process, _ in process.write(ByteBuffer(repeating: 0, count: 4 << 20)) })
    #expect(seen.end.cause == .exited(0))
    try await stand.close()
  }

  @Test func `a program that exceeds its limits is killed`() async throws {
    let stand = try ProcessHarness()
    var plan = ProcessPlan(
      program: .command(["python3", "-c", "import time; b = bytearray(200 << 20); time.sleep(99)"]),
      arguments: [])
    plan.limits.memoryBytes = 100 << 20
    #expect(await stand.run(plan).end.cause == .overLimit("memory"))

    plan = ProcessHarness.shell("for i in 1 2 3 4 5 6 7 8 9; do sleep 99 & done; wait")
    plan.limits.processes = 5
    #expect(await stand.run(plan).end.cause == .overLimit("processes"))

    plan = ProcessHarness.shell("ulimit -n")
    plan.limits.openFiles = 77
    #expect(await stand.run(plan).lines == ["77"])
    try await stand.close()
  }

  @Test func `runs leave no descriptor and no process behind`() async throws {
    let stand = try ProcessHarness()
    // Count only pipes, because other tests in this process open and close sockets concurrently.
    func held() -> Int {
      FolderNames.all(in: "/proc/self/fd").count {
        ProcessHarness.target(of: "/proc/self/fd/\($0)").hasPrefix("pipe:")
      } + ProcessTree.descendants(of: getpid()).count
    }
    let before = held()
    let rounds = isLong ? 20 : 8
    for _ in 0..<rounds {
      await withTaskGroup(of: Void.self) { group in
        for index in 0..<10 {
          let program = index == 0 ? ["/nowhere"] : ["/bin/echo", "one"]
          group.addTask {
            _ = await stand.run(ProcessPlan(program: .command(program), arguments: []))
          }
        }
      }
    }
    // Other tests can have a few pipes open. A leak would add ten per round.
    #expect(held() - before < 5 * rounds)
    try await stand.close()
  }

  @Test func `a command that exceeds its timeout is terminated`() async throws {
    let stand = try ProcessHarness()
    let end = await withCheckedContinuation { continuation in
      stand.loop.execute {
        OneShot.run(
          ProcessHarness.shell("trap '' TERM; while :; do sleep 0.1; done"), stand.host,
          timeout: .milliseconds(50), on: stand.loop, lines: { _ in }, errorLine: { _ in },
          done: { continuation.resume(returning: $0) })
      }
    }
    #expect(end == .timedOut)
    try await stand.close()
  }
}

private func residentBytes() -> Int {
  ProcessTree.memoryBytes(of: [getpid()], bytesMax: .max)
}
