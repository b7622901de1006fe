// Tests the store URL, node names, and the validation of cluster settings.
import Testing
import Wire

@testable import millrace

private func configuration(_ flags: (setting: String, text: String)...) throws -> Configuration {
  try Configuration(layers: [.flags(flags)])
}

/// Returns the source of each error, in order.
private func errors(_ flags: (setting: String, text: String)...) -> [SettingError] {
  do {
    _ = try Configuration(layers: [.flags(flags)])
    return []
  } catch {
    return error.errors
  }
}

private let nats = (setting: "store", text: "nats://127.0.0.1:4222/demo")

@Suite struct `The store URL` {
  @Test func `a file URL sets the data directory`() throws {
    let found = try configuration(("store", "file:/var/lib/millrace"))
    #expect(found.data == "/var/lib/millrace")
    #expect(found.storeLocation == .file(nil))
    #expect(found.fileText.contains(#""store": "file:/var/lib/millrace""#))
    #expect(errors(("data", "a"), ("store", "file:a")).isEmpty)
    #expect(errors(("data", "a"), ("store", "file:b")).map(\.source) == ["--store"])
  }

  @Test func `a NATS URL has servers, credentials and a cluster name`() throws {
    let found = try configuration(("store", "nats://mill:s/e:c@ret@nats-1,[::1]:4333/demo"))
    guard case .nats(let source) = found.storeLocation else {
      Issue.record("\(found.storeLocation)")
      return
    }
    #expect(source.servers.map(\.description) == ["nats-1:4222", "[::1]:4333"])
    #expect(source.name == "demo")
    #expect(source.user == "mill")
    #expect(source.password?.text == "s/e:c@ret")
  }

  @Test func `the password is never printed, and its placeholder is rejected as a password`() throws
  {
    let found = try configuration(("store", "nats://mill:geheim@127.0.0.1/demo"))
    var dumped = ""
    dump(found, to: &dumped)
    for text in [
      found.fileText, "\(found)", "\(found.storeLocation)", String(reflecting: found), dumped,
    ] {
      #expect(!text.contains("geheim"))
    }
    #expect(found.fileText.contains("nats://mill:********@127.0.0.1:4222/demo"))
    let printed = errors(("store", "nats://mill:********@127.0.0.1:4222/demo"))
    #expect(printed.first?.reason.contains("redacted") == true)
  }

  @Test(arguments: [
    "nats://geheim", "nats://u:geheim@h:1", "nats://u:geheim@h:1/", "nats://u:geheim@h:1/a_b",
    "nats://:geheim@h/demo", "nats://u:geheim@h:x/demo", "nats://u:geheim@h,,i/demo",
    "nats://u:geheim@h:0/demo", "natz://u:geheim@h/demo", "file:", "",
  ])
  func `an invalid URL is rejected without being repeated`(text: String) {
    let found = errors(("store", text))
    #expect(found.count == 1)
    #expect(found.allSatisfy { !$0.description.contains("geheim") })
  }
}

@Suite struct `A node's settings` {
  @Test func `cluster settings round-trip through the configuration file`() throws {
    let flags = [
      nats, ("node", "n1"), ("listen", "127.0.0.1:9000"), ("gossip", "127.0.0.1:9100"),
      ("advertise", "node-1.example:9000"), ("join", "a.example:9100,10.0.0.2:9100"),
      ("zone", "eu-1a"), ("store-replicas", "1"), ("allow-unsynced", "true"),
    ]
    let found = try Configuration(layers: [.flags(flags)])
    #expect(found.joinTargets.map(\.description) == ["a.example:9100", "10.0.0.2:9100"])
    #expect(found.nodeName == "n1")
    let again = try Configuration(layers: [try SettingLayer.file("printed", found.fileText)])
    // The printed file also contains the data directory.
    #expect(again == found)
  }

  @Test func `the gossip port defaults to one above the HTTP port`() throws {
    #expect(try configuration(nats).gossipAddress.description == "127.0.0.1:8421")
    #expect(try configuration(nats, ("listen", "127.0.0.1:0")).gossipAddress.port == 0)
    #expect(try configuration(nats, ("listen", "127.0.0.1:65535")).gossipAddress.port == 1)
  }

  @Test func `a host name is converted to a valid node name`() {
    #expect(NodeName.make(of: "millrace-0.millrace.svc") == "millrace-0.millrace.svc")
    #expect(NodeName.make(of: "_my host_") == "my-host_")
    #expect(NodeName.make(of: "ä") == "node")
    #expect(NodeName.make(of: String(repeating: "a", count: 100)).utf8.count == 64)
    #expect(NodeName.isValid(NodeName.ofHost))
    for name in ["", "-a", "_a", "a b", "a~b", String(repeating: "a", count: 65)] {
      #expect(errors(("node", name)).count == 1, "\(name)")
    }
  }

  @Test func `cluster settings are rejected without a shared store`() {
    let found = errors(
      ("join", "10.0.0.1:8421"), ("zone", "a"), ("cluster-key", "/dev/null"),
      ("gossip", "127.0.0.1:1"), ("store-replicas", "1"))
    #expect(
      found.map(\.source) == ["--store-replicas", "--gossip", "--join", "--cluster-key", "--zone"])
    #expect(found.allSatisfy { $0.hint.contains("--store nats://") })
  }

  @Test func `connectors in a cluster require a shared key`() {
    #expect(errors(nats, ("connectors", "/etc")).map(\.source) == ["--connectors"])
    #expect(errors(nats, ("connectors", "/etc"), ("connector-key", "/etc/key")).isEmpty)
  }

  @Test func `a node requires a reachable address and a cluster key`() {
    let open = ("listen", "0.0.0.0:8420")
    let insecure = ("insecure", "true")
    let key = ("cluster-key", "/dev/null")
    #expect(errors(nats, open, insecure, key).map(\.source) == ["--listen"])
    #expect(errors(nats, open, insecure, key, ("advertise", "10.0.0.1:8420")).isEmpty)
    #expect(
      errors(nats, open, insecure, key, ("advertise", "10.0.0.1:0")).map(\.source)
        == ["--advertise"])
    // `--insecure` does not waive the cluster key.
    #expect(
      errors(nats, open, insecure, ("advertise", "10.0.0.1:8420")).map(\.source)
        == ["--cluster-key (default)"])
  }

  @Test func `a loopback address cannot be announced to other machines`() {
    let gossip = ("gossip", "0.0.0.0:8421")
    let key = ("cluster-key", "/dev/null")
    #expect(errors(nats, gossip, key).map(\.source) == ["--listen (default)"])
    #expect(
      errors(nats, gossip, key, ("advertise", "localhost:8420")).map(\.source) == ["--advertise"])
    #expect(errors(nats, gossip, key, ("advertise", "10.0.0.1:8420")).isEmpty)
    #expect(errors(nats, ("advertise", "localhost:8420")).isEmpty)
  }

  @Test func `duplicate NATS credentials and truncate-damaged are rejected`() {
    let login = ("store", "nats://u:p@127.0.0.1/demo")
    #expect(
      errors(login, ("store-credentials", "/dev/null")).map(\.source) == ["--store-credentials"])
    #expect(errors(nats, ("truncate-damaged", "true")).map(\.source) == ["--truncate-damaged"])
    #expect(errors(nats, ("store-ca", "/nonexistent")).map(\.source) == ["--store-ca"])
  }
}
