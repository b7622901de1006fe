// Settings of a cluster: the store's URL and its secret, names of nodes, and what must hold between them.
import Testing
import Wire

@testable import millrace

private func configuration(_ flags: (setting: String, text: String)...) throws -> Configuration {
  try Configuration(layers: [.flags(flags)])
}

/// The places of the faults, in order.
private func faults(_ flags: (setting: String, text: String)...) -> [SettingFault] {
  do {
    _ = try Configuration(layers: [.flags(flags)])
    return []
  } catch {
    return error.faults
  }
}

private let nats = (setting: "store", text: "nats://127.0.0.1:4222/demo")

@Suite struct `Where streams are kept` {
  @Test func `a directory is the data directory, said in another way`() throws {
    let found = try configuration(("store", "file:/var/lib/millrace"))
    #expect(found.data == "/var/lib/millrace")
    #expect(found.storePlace == .file(nil))
    #expect(found.fileText.contains(#""store": "file:/var/lib/millrace""#))
    #expect(faults(("data", "a"), ("store", "file:a")).isEmpty)
    #expect(faults(("data", "a"), ("store", "file:b")).map(\.place) == ["--store"])
  }

  @Test func `servers of NATS, a user with a password, and the cluster's name`() throws {
    let found = try configuration(("store", "nats://mill:s/e:c@ret@nats-1,[::1]:4333/demo"))
    guard case .nats(let place) = found.storePlace else {
      Issue.record("\(found.storePlace)")
      return
    }
    #expect(place.servers.map(\.description) == ["nats-1:4222", "[::1]:4333"])
    #expect(place.name == "demo")
    #expect(place.user == "mill")
    #expect(place.password?.text == "s/e:c@ret")
  }

  @Test func `a password is printed nowhere, and what was printed is not taken for one`() throws {
    let found = try configuration(("store", "nats://mill:geheim@127.0.0.1/demo"))
    var dumped = ""
    dump(found, to: &dumped)
    for text in [
      found.fileText, "\(found)", "\(found.storePlace)", String(reflecting: found), dumped,
    ] {
      #expect(!text.contains("geheim"))
    }
    #expect(found.fileText.contains("nats://mill:********@127.0.0.1:4222/demo"))
    let printed = faults(("store", "nats://mill:********@127.0.0.1:4222/demo"))
    #expect(printed.first?.reason.contains("redacted") == true)
  }

  @Test(arguments: [
    "nats://geheim", "nats://u:geheim@h:1", "nats://u:geheim@h:1/", "nats://u:geheim@h:1/a_b",
    "nats://:geheim@h/demo", "nats://u:geheim@h:x/demo", "nats://u:geheim@h,,i/demo",
    "nats://u:geheim@h:0/demo", "natz://u:geheim@h/demo", "file:", "",
  ])
  func `what cannot be read is refused without being repeated`(text: String) {
    let found = faults(("store", text))
    #expect(found.count == 1)
    #expect(found.allSatisfy { !$0.description.contains("geheim") })
  }
}

@Suite struct `A node's settings` {
  @Test func `they are read, and printed as they are read back`() throws {
    let flags = [
      nats, ("node", "n1"), ("listen", "127.0.0.1:9000"), ("gossip", "127.0.0.1:9100"),
      ("advertise", "node-1.example:9000"), ("join", "a.example:9100,10.0.0.2:9100"),
      ("zone", "eu-1a"), ("store-replicas", "1"), ("allow-unsynced", "true"),
    ]
    let found = try Configuration(layers: [.flags(flags)])
    #expect(found.joinTargets.map(\.description) == ["a.example:9100", "10.0.0.2:9100"])
    #expect(found.nodeName == "n1")
    let again = try Configuration(layers: [try SettingLayer.file("printed", found.fileText)])
    // The data directory stands in the file too.
    #expect(again == found)
  }

  @Test func `gossip is one port above HTTP unless told`() throws {
    #expect(try configuration(nats).gossipAddress.description == "127.0.0.1:8421")
    #expect(try configuration(nats, ("listen", "127.0.0.1:0")).gossipAddress.port == 0)
    #expect(try configuration(nats, ("listen", "127.0.0.1:65535")).gossipAddress.port == 1)
  }

  @Test func `a machine's name becomes one that a node may have`() {
    #expect(NodeName.make(of: "millrace-0.millrace.svc") == "millrace-0.millrace.svc")
    #expect(NodeName.make(of: "_my host_") == "my-host_")
    #expect(NodeName.make(of: "ä") == "node")
    #expect(NodeName.make(of: String(repeating: "a", count: 100)).utf8.count == 64)
    #expect(NodeName.isValid(NodeName.ofHost))
    for name in ["", "-a", "_a", "a b", "a~b", String(repeating: "a", count: 65)] {
      #expect(faults(("node", name)).count == 1, "\(name)")
    }
  }

  @Test func `nodes that share no store are no cluster`() {
    let found = faults(
      ("join", "10.0.0.1:8421"), ("zone", "a"), ("cluster-key", "/dev/null"),
      ("gossip", "127.0.0.1:1"), ("store-replicas", "1"))
    #expect(
      found.map(\.place) == ["--store-replicas", "--gossip", "--join", "--cluster-key", "--zone"])
    #expect(found.allSatisfy { $0.remedy.contains("--store nats://") })
  }

  @Test func `all nodes share the key of connectors' configurations`() {
    #expect(faults(nats, ("connectors", "/etc")).map(\.place) == ["--connectors"])
    #expect(faults(nats, ("connectors", "/etc"), ("connector-key", "/etc/key")).isEmpty)
  }

  @Test func `others must be able to reach it, and not everyone may speak for it`() {
    let open = ("listen", "0.0.0.0:8420")
    let insecure = ("insecure", "true")
    let key = ("cluster-key", "/dev/null")
    #expect(faults(nats, open, insecure, key).map(\.place) == ["--listen"])
    #expect(faults(nats, open, insecure, key, ("advertise", "10.0.0.1:8420")).isEmpty)
    #expect(
      faults(nats, open, insecure, key, ("advertise", "10.0.0.1:0")).map(\.place)
        == ["--advertise"])
    // What --insecure says of clients does not make everybody a node.
    #expect(
      faults(nats, open, insecure, ("advertise", "10.0.0.1:8420")).map(\.place)
        == ["--cluster-key (default)"])
  }

  @Test func `other machines are not sent to themselves`() {
    let gossip = ("gossip", "0.0.0.0:8421")
    let key = ("cluster-key", "/dev/null")
    #expect(faults(nats, gossip, key).map(\.place) == ["--listen (default)"])
    #expect(
      faults(nats, gossip, key, ("advertise", "localhost:8420")).map(\.place) == ["--advertise"])
    #expect(faults(nats, gossip, key, ("advertise", "10.0.0.1:8420")).isEmpty)
    #expect(faults(nats, ("advertise", "localhost:8420")).isEmpty)
  }

  @Test func `one user for NATS, and logs that are not here cannot be cut here`() {
    let login = ("store", "nats://u:p@127.0.0.1/demo")
    #expect(
      faults(login, ("store-credentials", "/dev/null")).map(\.place) == ["--store-credentials"])
    #expect(faults(nats, ("truncate-damaged", "true")).map(\.place) == ["--truncate-damaged"])
    #expect(faults(nats, ("store-ca", "/nonexistent")).map(\.place) == ["--store-ca"])
  }
}
