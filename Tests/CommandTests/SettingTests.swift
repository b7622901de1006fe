// Tests the precedence, validation and error messages of settings.
import ArgumentParser
import Logging
import NIOCore
import Testing
import Wire

@testable import millrace

private func configuration(
  flags: [(setting: String, text: String)] = [], environment: [String: String] = [:],
  file: String = "{}"
) throws -> Configuration {
  try Configuration(layers: [
    .flags(flags), .environment(environment), try SettingLayer.file("millrace.json", file),
  ])
}

private func errors(_ make: () throws -> Configuration) -> [SettingError] {
  do {
    _ = try make()
    return []
  } catch {
    return (error as? SettingErrors)?.errors ?? []
  }
}

@Suite struct `Settings` {
  @Test func `flags override the environment, which overrides the file and the default`() throws {
    let file = #"{"loops": 1, "connections_max": 1, "batch_records_max": 1}"#
    let environment = ["MILLRACE_LOOPS": "2", "MILLRACE_CONNECTIONS_MAX": "2"]
    let found = try configuration(flags: [("loops", "3")], environment: environment, file: file)
    #expect(found.loops == 3)
    #expect(found.connectionsMax == 2)
    #expect(found.batchRecordsMax == 1)
    #expect(found.bodyBytesMax == Configuration().bodyBytesMax)
  }

  /// Parses all flags in one call, because each call is slow in a debug build.
  @Test func `every setting has a flag`() throws {
    let options = try ServeOptions.parse(
      Setting.all.flatMap { $0.placeholder == nil ? [$0.flag] : [$0.flag, "text of \($0.name)"] })
    let given = Dictionary(uniqueKeysWithValues: options.given.map { ($0.setting, $0.text) })
    #expect(given.count == Setting.all.count)
    for setting in Setting.all {
      let text = setting.placeholder == nil ? "true" : "text of \(setting.name)"
      #expect(given[setting.name] == text, "\(setting.name)")
    }
  }

  @Test func `a negated flag overrides an enabled boolean setting`() throws {
    let options = try ServeOptions.parse(["--no-insecure"])
    let found = try configuration(
      flags: options.given, environment: ["MILLRACE_INSECURE": "true"])
    #expect(!found.insecure)
  }

  @Test func `webhook ranges can be repeated or comma-separated`() throws {
    let options = try ServeOptions.parse([
      "--webhook-allow", "127.0.0.0/8", "--webhook-allow", "::1/128,10.0.0.0/8",
    ])
    let found = try configuration(flags: options.given)
    #expect(found.webhookAllow == ["127.0.0.0/8", "::1/128", "10.0.0.0/8"])
  }

  @Test(arguments: ["10.0.0.0", "10.0.0.1/8", "10.0.0.0/33", "10.0.0/8", "localhost/8", "/8", "*"])
  func `an invalid range is rejected instead of widened`(text: String) {
    #expect(errors { try configuration(flags: [("webhook-allow", text)]) }.count == 1)
  }

  @Test func `names are unique and do not collide with Kubernetes variables`() {
    let names = Setting.all.map(\.name)
    #expect(Set(names).count == names.count)
    for setting in Setting.all {
      #expect(!setting.environmentName.hasPrefix("MILLRACE_SERVICE_"))
      #expect(!setting.environmentName.hasPrefix("MILLRACE_PORT"))
    }
  }

  @Test func `a printed configuration parses back to the same configuration`() throws {
    var wanted = Configuration()
    wanted.data = "/var/lib/\"mill\" race"
    wanted.listen = ListenAddress(host: "::1", port: 0)
    wanted.loops = 7
    wanted.bodyBytesMax = 5_000_001
    wanted.recordBytesMax = 3 << 20
    wanted.corsOrigins = ["https://a.example", "http://localhost:3000"]
    wanted.webhookAllow = ["127.0.0.0/8", "fd00::/8"]
    wanted.connectors = "/etc/millrace/connectors"
    wanted.connectorKey = "/etc/millrace/connector.key"
    wanted.stopTimeout = .milliseconds(1500)
    wanted.logLevel = .warning
    wanted.logFormat = .json
    wanted.truncateDamaged = true
    let found = try configuration(file: wanted.fileText)
    #expect(found == wanted)
  }

  @Test func `all errors are reported together, each with its source`() {
    let found = errors {
      try configuration(
        flags: [("listen", "8420")], environment: ["MILLRACE_LOOPS": "0"],
        file: #"{"body_bytes_max": "4MB", "insecure": "perhaps", "log_level": "loud"}"#)
    }
    #expect(
      found.map(\.source) == [
        "--listen", "millrace.json:1:27, \"insecure\"", "MILLRACE_LOOPS",
        "millrace.json:1:2, \"body_bytes_max\"", "millrace.json:1:50, \"log_level\"",
      ])
    for fault in found { #expect(!fault.reason.isEmpty && !fault.hint.isEmpty) }
  }

  @Test(arguments: [
    #"{"colour": "red"}"#, #"{"loops": null}"#, #"{"loops": 1.5}"#, #"{"cors_origins": [1]}"#,
    #"{"loops": {}}"#, "[]", "", "{", #"{"loops": 1, "loops": 2}"#,
  ])
  func `a file with invalid contents is rejected`(file: String) {
    #expect(errors { try configuration(file: file) }.count == 1)
  }

  @Test(arguments: [
    ("{\n  \"lisen\": \"a\"\n}", "millrace.json:2:3, \"lisen\"", "Did you mean \"listen\"?"),
    (
      "{\"data\": \"a\\\"b:\",\r\n\t\"loops\" : {}}", "millrace.json:2:2, \"loops\"",
      "Use a string"
    ),
    ("{\n  \"data\": \"é\", x\n}", "millrace.json:2:16", "The file must contain one JSON object"),
    ("{\"data\": \"", "millrace.json:1:", "The file must contain one JSON object"),
  ])
  func `an error in a file is reported with its line and column`(
    file: String, source: String, hint: String
  ) {
    let found = errors { try configuration(file: file) }
    #expect(found.count == 1 && found[0].source.hasPrefix(source), "\(found)")
    #expect(found.first?.hint.hasPrefix(hint) == true, "\(found)")
  }

  @Test(arguments: [
    ("serv", "serve"), ("srve", "serve"), ("isnpect", "inspect"), ("verfiy", "verify"),
    ("cluter", "cluster"), ("x", nil), ("start", nil), ("", nil),
  ])
  func `a misspelled command has a closest match`(word: String, command: String?) {
    let names = Millrace.configuration.subcommands.map { $0._commandName }
    #expect(Spelling.nearest(to: word, among: names) == command)
  }

  @Test func `an unknown command is reported with the closest match at any depth`() {
    func errorText(_ words: String...) -> String? {
      Suggestion.complaint(about: words, of: Millrace.self).map { "\($0)" }
    }
    #expect(errorText("serv")?.contains("Did you mean 'serve'?") == true)
    #expect(errorText("member", "keys", "lst", "--x")?.contains("Did you mean 'list'?") == true)
    #expect(errorText("cluster", "zzz")?.contains("status, drain, resume") == true)
    #expect(errorText("serve", "x") == nil && errorText("--version") == nil && errorText() == nil)
    #expect(errorText("help", "serv") == nil)
  }

  @Test func `help does not wrap example lines`() {
    func check(_ command: any ParsableCommand.Type) {
      let lines = command.configuration.discussion.split(separator: "\n")
      for line in lines where line.hasPrefix("  ") { #expect(line.count < 80, "\(line)") }
      for one in command.configuration.subcommands { check(one) }
    }
    check(Millrace.self)
  }

  @Test func `a missing file is reported with its path`() {
    #expect(throws: SettingErrors.self) {
      try SettingLayer.file(at: "/nonexistent/millrace.json")
    }
  }

  @Test func `unknown variables are detected, except those of Kubernetes`() {
    let environment = [
      "MILLRACE_LISTN": "x", "MILLRACE_PORT_8420_TCP": "x", "MILLRACE_SERVICE_HOST": "x",
      "MILLRACE_DATA": "x", "MILLRACE_CONFIG": "x", "HOME": "x",
    ]
    #expect(SettingLayer.unknownVariables(environment) == ["MILLRACE_LISTN"])
  }
}

@Suite struct `Listen addresses` {
  @Test(arguments: [
    ("127.0.0.1:8420", "127.0.0.1", 8420), ("localhost:0", "localhost", 0),
    ("[::1]:65535", "::1", 65535),
  ])
  func `a host and port round-trip through text`(text: String, host: String, port: Int) {
    let address = ListenAddress(text)
    #expect(address == ListenAddress(host: host, port: port))
    #expect(address?.description == text)
  }

  @Test(arguments: [
    "", ":", "8420", ":8420", "a:", "a:65536", "a:-1", "::1:8420", "[a]:1", "http://a:1", "a b:1",
  ])
  func `a malformed address is rejected`(text: String) {
    #expect(ListenAddress(text) == nil)
  }

  @Test(arguments: ["127.0.0.1:1", "127.8.9.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1"])
  func `a loopback address requires no authentication`(text: String) {
    #expect(errors { try configuration(flags: [("listen", text)]) }.isEmpty)
    #expect((try? configuration(flags: [("listen", text)]))?.needsTokens == false)
  }

  @Test(arguments: ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "[::ffff:192.0.2.1]:1", "128.0.0.1:1"])
  func `a non-loopback address requires tokens or the insecure setting`(text: String) throws {
    #expect(try configuration(flags: [("listen", text)]).needsTokens)
    #expect(try !configuration(flags: [("listen", text), ("insecure", "true")]).needsTokens)
  }
}

@Suite struct `Rules between settings` {
  @Test func `a certificate and its key require each other`() {
    #expect(errors { try configuration(flags: [("tls-cert", "/dev/null")]) }.count == 1)
    #expect(errors { try configuration(flags: [("tls-key", "/dev/null")]) }.count == 1)
    let both = [("tls-cert", "/dev/null"), ("tls-key", "/dev/null")]
    #expect(errors { try configuration(flags: both) }.isEmpty)
  }

  @Test func `client certificates require TLS`() {
    #expect(errors { try configuration(flags: [("tls-client-ca", "/dev/null")]) }.count == 1)
  }

  @Test func `an unreadable file is reported with its path`() {
    let flags = [("tls-cert", "/nonexistent/a.pem"), ("tls-key", "/dev/null")]
    let found = errors { try configuration(flags: flags) }
    #expect(found.count == 1)
    #expect(found.first?.reason.contains("/nonexistent/a.pem") == true)
  }

  @Test func `a record must fit into a body`() {
    let flags = [("record-bytes-max", "2MiB"), ("body-bytes-max", "1MiB")]
    #expect(errors { try configuration(flags: flags) }.map(\.source) == ["--record-bytes-max"])
  }
}

@Suite struct `Setting values` {
  @Test(arguments: [("0", 0), ("1KiB", 1024), ("4MiB", 4 << 20), ("2GiB", 2 << 30), ("1025", 1025)])
  func `sizes round-trip through text`(text: String, bytes: Int) {
    #expect(ByteCount.parse(text) == bytes)
    #expect(ByteCount.format(bytes) == text)
  }

  @Test(arguments: ["", "-1", "1KB", "1 MiB", "MiB", "1.5MiB", "9223372036854775807KiB"])
  func `a malformed size is rejected`(text: String) {
    #expect(ByteCount.parse(text) == nil)
  }

  @Test func `origins must have the form that a browser sends`() throws {
    let found = try configuration(
      environment: ["MILLRACE_CORS_ORIGINS": "https://a.example, http://localhost:3000"])
    #expect(found.corsOrigins == ["https://a.example", "http://localhost:3000"])
    for text in [
      "a.example", "https://a.example/", "https://", "ftp://a", "null", "*.example.com",
      "*://a.example", "capacitor://*.example.com", "capacitor://localhost/",
    ] {
      #expect(errors { try configuration(flags: [("cors-origins", text)]) }.count == 1)
    }
  }

  @Test func `cores are counted from the kernel's mask`() {
    #expect(Cores.countedMask(inStatus: "Name:\tx\nCpus_allowed:\tff,00000003\nMems:\t1\n") == 10)
    #expect(Cores.countedMask(inStatus: "Name:\tx\n") == nil)
    #expect(Cores.allowed >= 1)
  }
}

@Suite struct `Log lines` {
  private func line(
    _ format: LogFormat, _ message: Logger.Message, _ metadata: Logger.Metadata
  ) -> String {
    let handler = LineLogHandler(
      format: format, clock: FixedTime(), label: "test", logLevel: .info,
      metadata: ["loop": "1"])
    let event = LogEvent(
      level: .warning, message: message, error: nil, metadata: metadata, source: "test",
      file: #fileID, function: #function, line: #line)
    return String(buffer: handler.line(for: event, at: Timestamp(milliseconds: 1_767_225_600_123)))
  }

  @Test func `the human format writes each event on one line regardless of its contents`() {
    #expect(
      line(.human, "a\nb", ["path": "/v1\n2026 forged", "n": "1"])
        == "2026-01-01T00:00:00.123Z warning  a b loop=1 n=1 path=\"/v1\\n2026 forged\"\n")
  }

  @Test func `the JSON format includes nested fields`() throws {
    let text = line(.json, "a \"b\"\n", ["x": ["y", "z"], "m": ["k": "v"], "level": "forged"])
    let value = try JSONValue.parse(text)
    #expect(value["time"] == "2026-01-01T00:00:00.123Z")
    #expect(value["level"] == "warning")
    #expect(value["message"] == "a \"b\"\n")
    #expect(value["x"] == ["y", "z"])
    #expect(value["m"]?["k"] == "v")
    #expect(text.split(separator: "\n").count == 1)
  }
}
