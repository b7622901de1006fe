// Tests the flags, output, HTTP endpoints and key change warnings of `millrace member`.
import ArgumentParser
import Glibc
import Membership
import NIOCore
import NIOPosix
import Testing
import Wire

@testable import millrace

private func settings(_ arguments: String...) throws -> MemberSettings {
  let command = try MemberCommand.parse(arguments)
  return try MemberSettings(command.options, http: command.keys.http)
}

private func fault(_ arguments: String...) -> FlagError? {
  do {
    let command = try MemberCommand.parse(arguments)
    _ = try MemberSettings(command.options, http: command.keys.http)
    return nil
  } catch {
    return error as? FlagError
  }
}

private let metadata: Metadata = {
  do {
    return try Metadata(pairs: [(name: "zone", value: "b\"")])
  } catch {
    preconditionFailure("one short pair fits: \(error)")
  }
}()

private let member = Member(
  id: MemberID("n4")!, claim: Claim(generation: 1_795_639_390_454, incarnation: 2, status: .alive),
  profile: Profile(
    endpoint: Endpoint("127.0.0.1:7004")!,
    metadata: metadata, keys: [KeyID(0x0bad_c0de)]),
  since: Instant(nanoseconds: 5_000_000_000))

private let noon = Timestamp(milliseconds: 1_767_268_800_123)

@Suite struct `Member flags` {
  @Test func `valid flags are parsed`() throws {
    let found = try settings(
      "--id", "n1", "--bind", "[::1]:0", "--join", "10.0.0.1:7000", "--join", "seed.example:7001",
      "--metadata", "zone=b", "--metadata", "note=a=b", "--http", "127.0.0.1:0")
    #expect(found.id == MemberID("n1"))
    #expect(found.bind == ListenAddress(host: "::1", port: 0))
    #expect(found.join.map(\.description) == ["10.0.0.1:7000", "seed.example:7001"])
    #expect(found.metadata.map(\.value) == ["b", "a=b"])
    #expect(found.http == ListenAddress(host: "127.0.0.1", port: 0))
  }

  @Test func `an invalid flag is reported with its name and a hint`() {
    #expect(fault("--bind", "127.0.0.1:0")?.flag == "--id")
    #expect(fault("--id", "n 1")?.flag == "--id")
    #expect(fault("--id", "n1", "--bind", "127.0.0.1")?.flag == "--bind")
    #expect(fault("--id", "n1", "--join", "::1:7000")?.flag == "--join")
    #expect(fault("--id", "n1", "--join", "127.0.0.1:0")?.flag == "--join")
    #expect(fault("--id", "n1", "--metadata", "zone")?.flag == "--metadata")
    #expect(fault("--id", "n1", "--http", "9000")?.flag == "--http")
    #expect(fault("--id", "n1", "--impair", "loss=2")?.flag == "--impair")
  }

  @Test func `key flags are accepted after either command`() throws {
    let arguments = ["member", "keys", "use", "0badc0de", "--key-file", "F", "--http", "h:1"]
    let use = try #require(try Millrace.parseAsRoot(arguments) as? KeysUse)
    #expect(use.options.keyFile == "F")
    #expect(use.options.http == "h:1")
    #expect(try use.target.id() == KeyID(0x0bad_c0de))
  }

  @Test func `metadata flags override the file, and the total size is limited`()
    throws
  {
    let flags = [(name: "zone", value: "b")]
    #expect(try MemberSettings.metadata(flags, file: nil)["zone"] == "b")
    let path = "/tmp/millrace-metadata-\(getpid())"
    let file = fopen(path, "w")
    fputs("# of the rack\nload=3\n\n  zone=c\n", file)
    fclose(file)
    defer { unlink(path) }
    let found = try MemberSettings.metadata(flags, file: path)
    #expect(found.pairs.map { "\($0.name)=\($0.value)" } == ["load=3", "zone=b"])
    #expect(throws: FlagError.self) {
      try MemberSettings.metadata(
        [(name: "x", value: String(repeating: "y", count: 600))], file: nil)
    }
    #expect(throws: FlagError.self) { try MemberSettings.metadata([], file: path + ".none") }
  }

  @Test func `an impairment specification is parsed`() throws {
    let found = try #require(Impairment("loss=0.3,delay=5ms..20ms,seed=7,from=10s,until=70s"))
    #expect(found.loss == 0.3)
    #expect(found.delay == .milliseconds(5) ... .milliseconds(20))
    #expect(found.window == .seconds(10) ..< .seconds(70))
    #expect(Impairment("delay=5ms")?.delay == .milliseconds(5) ... .milliseconds(5))
    for text in [
      "loss", "loss=x", "loss=1.1", "delay=9ms..1ms", "lose=1", "loss=0,loss=1", "until=1",
    ] {
      #expect(Impairment(text) == nil, "\(text)")
    }
  }
}

@Suite struct `Member lines` {
  private func text(_ event: Event) -> String {
    String(buffer: EventLines.line(event, own: MemberID("n1")!, at: noon))
  }

  @Test func `each event is one JSON object on its own line`() {
    let fields =
      #""member":"n4","at":"2026-01-01T12:00:00.123Z","generation":1795639390454,"#
      + #""incarnation":2,"address":"127.0.0.1:7004","metadata":{"zone":"b\""}"#
    #expect(text(.joined(member)) == #"{"event":"joined",\#(fields)}"# + "\n")
    #expect(text(.died(member)) == #"{"event":"died",\#(fields)}"# + "\n")
    #expect(
      text(.suspected(member, by: MemberID("n2"))) == #"{"event":"suspected",\#(fields),"by":"n2"}"#
        + "\n")
    #expect(text(.suspected(member, by: nil)) == #"{"event":"suspected",\#(fields)}"# + "\n")
  }

  @Test func `a view has a sixteen-digit ID and its members`() throws {
    let members: [(id: MemberID, generation: UInt64)] = [
      (try #require(MemberID("n2")), 1), (try #require(MemberID("n1")), 2),
    ]
    let view = View(members: members)
    let digits = String(view.id, radix: 16)
    let id = String(repeating: "0", count: 16 - digits.count) + digits
    #expect(
      text(.view(view)) == #"{"event":"view","at":"2026-01-01T12:00:00.123Z","id":"\#(id)","#
        + #""members":["n1","n2"]}"# + "\n")
  }

  @Test func `a superseded event identifies the newer process`() throws {
    let claim = Claim(generation: 9, incarnation: 1, status: .alive)
    let line = text(.superseded(by: claim, at: Endpoint("[::1]:7")!))
    let json = try JSONValue.parse(line)
    #expect(json["event"] == "superseded")
    #expect(json["member"] == "n1")
    #expect(json["by"]?["generation"] == 9)
    #expect(json["by"]?["address"] == "[::1]:7")
  }

  @Test func `the members endpoint returns all attributes of each member`() throws {
    var actions: [Action] = []
    let core = Swim(
      SwimConfiguration(), id: member.id, profile: member.profile, generation: 7, keyring: nil,
      label: "", peers: [], seed: 1, session: 1, at: Instant(nanoseconds: 5_000_000_000),
      into: &actions)
    var page = ByteBuffer()
    MemberPages.writeMembers(
      core, monotonic: Instant(nanoseconds: 6_000_000_000), wall: noon, into: &page)
    let json = try JSONValue.parse(page)
    #expect(json["self"] == "n4")
    let own = json["members"]?[0]
    #expect(own?["id"] == "n4")
    #expect(own?["status"] == "alive")
    #expect(own?["since"] == "2026-01-01T11:59:59.123Z")
    #expect(own?["metadata"]?["zone"] == "b\"")
  }
}

@Suite struct `Key changes` {
  private let old = KeyID(1)
  private let new = KeyID(2)

  @Test func `using a key reports the members that have not installed it`() {
    let check = KeyCheck(members: [("n1", [old, new]), ("n2", [old]), ("n3", [old])])
    #expect(check.problem(using: old) == nil)
    #expect(check.problem(using: new)?.hasPrefix("key \(new) is not installed on n2, n3,") == true)
  }

  @Test func `removing a key reports the members that still use it`() {
    let check = KeyCheck(members: [("n1", [new, old]), ("n2", [old, new])])
    #expect(check.problem(removing: new)?.contains("is still in use on n1, so") == true)
    #expect(check.problem(removing: old)?.contains("is still in use on n2, so") == true)
    #expect(KeyCheck(members: [("n1", [new, old])]).problem(removing: old) == nil)
  }

  @Test func `a member warns when its key change would disconnect others`() {
    let check = KeyCheck(members: [("n2", [old])])
    #expect(check.problems(from: [old], to: [old, new]).isEmpty)
    #expect(check.problems(from: [old, new], to: [new, old]).count == 1)
    #expect(check.problems(from: [old], to: [new]).count == 2)
  }

  @Test func `a key ID has exactly eight hexadecimal digits`() {
    #expect(KeyID(hexadecimal: "0badc0de") == KeyID(0x0bad_c0de))
    for text in ["badc0de", "0x0badc0", "+badc0de", "0badc0dex", ""] {
      #expect(KeyID(hexadecimal: text) == nil, "\(text)")
    }
  }
}

@Suite(.timeLimit(.minutes(5))) struct `Line output Sockets` {
  private final class Ends {
    var read: CInt = -1
    var write: CInt = -1
    init() {
      var ends: [CInt] = [-1, -1]
      precondition(pipe(&ends) == 0)
      (read, write) = (ends[0], ends[1])
    }
  }

  private func line(_ number: Int) -> ByteBuffer {
    ByteBuffer(string: String(repeating: "x", count: 4000) + " \(number)\n")
  }

  /// Returns the next `count` lines. Uses the C library, because a debug build scans megabytes too slowly.
  private func lines(_ source: UnsafeMutablePointer<FILE>, count: Int) -> [String] {
    var line: UnsafeMutablePointer<CChar>?
    var room = 0
    defer { free(line) }
    var lines: [String] = []
    while lines.count < count, getline(&line, &room, source) > 0 {
      lines.append(String(String(cString: line!).dropLast()))
    }
    return lines
  }

  @Test func `a slow reader does not block the writer and receives the number of dropped lines`()
    async throws
  {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let loop = group.next()
    let ends = Ends()
    let descriptor = ends.write
    let source = try #require(fdopen(ends.read, "r"))
    let output = try await loop.submit {
      let output = LineOutput(
        descriptor, on: loop, lost: { ByteBuffer(string: "lost \($0)\n") }, closed: {})
      // Write far more than the pipe and the buffer hold, without reading.
      for number in 0..<1500 { output.write(self.line(number)) }
      return NIOLoopBound(output, eventLoop: loop)
    }.get()
    let dropped = try await loop.submit { output.value.droppedCount }.get()
    #expect(1..<1500 ~= dropped)
    let kept = lines(source, count: 1500 - dropped)
    #expect(kept.count == 1500 - dropped)
    #expect(kept.enumerated().allSatisfy { $1.hasSuffix("x \($0)") })
    try await loop.submit { output.value.write(self.line(9999)) }.get()
    let rest = lines(source, count: 2)
    #expect(rest.first == "lost \(dropped)")
    #expect(rest.last?.hasSuffix("x 9999") == true)
    fclose(source)
    close(ends.write)
    try await group.shutdownGracefully()
  }

  @Test func `a full disk does not close the output`() async throws {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let loop = group.next()
    let descriptor = open("/dev/full", O_WRONLY)
    try #require(descriptor >= 0)
    let isClosed = try await loop.submit {
      let output = LineOutput(descriptor, on: loop, lost: { _ in ByteBuffer() }, closed: {})
      output.write(self.line(1))
      output.check()
      return output.isClosed
    }.get()
    #expect(!isClosed)
    close(descriptor)
    try await group.shutdownGracefully()
  }

  @Test func `a closed reader is reported once`() async throws {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let loop = group.next()
    let ends = Ends()
    let descriptor = ends.write
    close(ends.read)
    let count = try await loop.submit {
      var count = 0
      let output = LineOutput(
        descriptor, on: loop, lost: { _ in ByteBuffer() }, closed: { count += 1 })
      output.check()
      output.write(self.line(1))
      output.check()
      return count
    }.get()
    #expect(count == 1)
    close(ends.write)
    try await group.shutdownGracefully()
  }
}
