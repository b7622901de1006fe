// Tests the loading and validation of the connector types directory.
import Testing
import Wire

@testable import IO

@Suite struct `Connector types` {
  private let directory = FilesDirectory()

  private func types() throws -> ConnectorTypes {
    try ConnectorTypes(directory: directory.path, searchPath: "/nowhere:/usr/bin:/bin")
  }

  private func errors() -> [ConnectorTypeError] {
    #expect(throws: ConnectorTypeErrors.self) { try types() }?.errors ?? []
  }

  @Test func `JSON files are loaded in name order, and other files are skipped`() throws {
    try directory.write("source-b.json", #"{"command":["/bin/sh","-c","exit"]}"#)
    try directory.write("destination-a.json", #"{"command":["sh"]}"#)
    try directory.write(".source-c.json", "half a fi")
    try directory.write("README", "Types")
    let types = try types()
    #expect(types.all.map(\.name) == ["destination-a", "source-b"])
    #expect(types.all.map(\.kind) == [.destination, .source])
    #expect(types["source-b"]?.program == .command(["/bin/sh", "-c", "exit"]))
    #expect(types["destination-a"]?.program == .command(["/usr/bin/sh"]))
    #expect(types["source-c"] == nil)
    #expect(types.unread.isEmpty)
  }

  @Test func `misnamed type files are reported`() throws {
    let names = ["a.json.txt", "b.jsonc", "c.yaml", "d.YML"]
    for name in names + ["run.py", ".e.json.swp"] { try directory.write(name, "{}") }
    let types = try types()
    #expect(types.all.isEmpty)
    #expect(types.unread == names.map { "\(directory.path)/\($0)" })
  }

  @Test func `every field is read`() throws {
    try directory.write("run", "#!/bin/sh\n", mode: 0o700)
    try directory.write(
      "faker.json",
      """
      {"kind": "source", "command": ["./run", ""], "environment": {"B": "1", "A": ""},
       "limits": {"memory_bytes": "2000000000", "processes": 200, "open_files": 1024,
                  "processors": 1.5},
       "secret_paths": ["/credentials/*/token"]}
      """)
    var limits = ProcessLimits()
    limits.memoryBytes = 2_000_000_000
    limits.processes = 200
    limits.openFiles = 1024
    limits.processors = 1.5
    #expect(
      try types()["faker"]
        == ConnectorType(
          name: "faker", kind: .source, program: .command(["\(directory.path)/./run", ""]),
          environment: [("B", "1"), ("A", "")], limits: limits,
          secretPaths: [JSONPointer(tokens: ["credentials", "*", "token"])]))
  }

  @Test func `an image runs with docker by default`() throws {
    try directory.write("docker", "", mode: 0o700)
    try directory.write("source-a.json", #"{"image":"airbyte/source-faker:7.2.1"}"#)
    try directory.write("source-b.json", #"{"image":"b","runtime":"/bin/sh"}"#)
    let types = try ConnectorTypes(directory: directory.path, searchPath: directory.path)
    #expect(
      types["source-a"]?.program
        == .image("airbyte/source-faker:7.2.1", runtime: "\(directory.path)/docker"))
    #expect(types["source-b"]?.program == .image("b", runtime: "/bin/sh"))
  }

  @Test func `all errors are reported together, each with its file and field`() throws {
    try directory.write("notes.json", #"{"command":["sh"]}"#)
    try directory.write("source-a.json", "{")
    try directory.write("source-b.json", #"{"comand":["sh"],"limits":{"memory":1}}"#)
    try directory.write("source-c.json", #"{"command":["/none/faker"],"secret_paths":["a"]}"#)
    try directory.write("source-d.json", #"{"image":"a","runtime":"no-such-runtime"}"#)
    let found = errors()
    #expect(
      found.map { "\($0.file.dropFirst(directory.path.count + 1)) \($0.field ?? "")" } == [
        "notes.json ", "source-a.json ", "source-b.json /comand", "source-b.json ",
        "source-b.json /limits/memory", "source-c.json /command/0",
        "source-c.json /secret_paths/0", "source-d.json /runtime",
      ])
    for failure in found { #expect(!failure.reason.isEmpty && !failure.hint.isEmpty) }
    #expect(
      found.first { $0.field == "/command/0" }?.description == """
        \(directory.path)/source-c.json, /command/0: /none/faker cannot be found: \
        No such file or directory. \
        Install the program, or specify the path of one that this user can execute.
        """)
  }

  @Test(arguments: [
    "[]", "{}", #"{"command":"sh"}"#, #"{"command":[]}"#, #"{"command":["sh",1]}"#,
    #"{"command":["sh"],"image":"a"}"#, #"{"command":["sh"],"runtime":"sh"}"#,
    #"{"command":["/tmp"]}"#, #"{"command":["/etc/passwd"]}"#, #"{"command":["sh","a\u0000"]}"#,
    #"{"image":"--privileged","runtime":"sh"}"#, #"{"image":1,"runtime":"sh"}"#,
    #"{"command":["sh"],"kind":"sink"}"#, #"{"command":["sh"],"environment":["A=1"]}"#,
    #"{"command":["sh"],"environment":{"A":1}}"#, #"{"command":["sh"],"environment":{"A=":"1"}}"#,
    #"{"command":["sh"],"limits":{"memory_bytes":2000000000}}"#,
    #"{"command":["sh"],"limits":{"memory_bytes":"-1"}}"#,
    #"{"command":["sh"],"limits":{"processes":0}}"#,
    #"{"command":["sh"],"limits":{"processors":"1"}}"#, #"{"command":["sh"],"secret_paths":"/a"}"#,
  ])
  func `an invalid type definition is rejected`(file: String) throws {
    try directory.write("source-x.json", file)
    #expect(errors().count == 1)
  }

  @Test func `an invalid type name is rejected`() throws {
    try directory.write("source faker.json", #"{"kind":"source","command":["sh"]}"#)
    #expect(errors().count == 1)
  }

  @Test func `a missing directory is reported with its path`() {
    let failure = #expect(throws: ConnectorTypeErrors.self) {
      try ConnectorTypes(directory: "/none/types")
    }
    #expect(failure?.errors.map(\.file) == ["/none/types"])
  }
}
