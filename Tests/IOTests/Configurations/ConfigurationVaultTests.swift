// Tests the encryption of configurations, and the key file.
import Glibc
import Testing
import Wire

@testable import IO

@Suite struct `A vault` {
  private let vault = ConfigurationVault(key: Array(0..<32))
  private let config: JSONValue = ["password": "p", "rate": 0.1, "list": [1, nil]]

  @Test func `decrypts a configuration only for the same connector`() throws {
    let sealed = vault.seal(config, for: "items/7")
    #expect(try vault.open(sealed, for: "items/7") == config)
    #expect(throws: VaultError.damaged) { try vault.open(sealed, for: "items/8") }
    #expect(vault.seal(config, for: "items/7") != sealed)
  }

  @Test func `distinguishes a different key from corruption`() throws {
    let other = ConfigurationVault(key: Array(1..<33))
    let sealed = vault.seal(config, for: "a")
    #expect(throws: VaultError.otherKey(sealed: vault.keyID, here: other.keyID)) {
      try other.open(sealed, for: "a")
    }
    for text in ["", "AAAA", String(sealed.dropLast(4)), "x" + sealed] {
      #expect(throws: VaultError.damaged) { try vault.open(text, for: "a") }
    }
  }

  @Test func `rejects a ciphertext with any bit changed`() throws {
    let bytes = try #require(Base64.decode(vault.seal(["a": 1], for: "a")))
    for bit in 0..<(bytes.count * 8) {
      var changed = bytes
      changed[bit / 8] ^= 1 << UInt8(bit % 8)
      let text = changed.withUnsafeBytes { Base64.encode($0) }
      #expect(throws: VaultError.self) { try vault.open(text, for: "a") }
    }
  }

  @Test func `keeps the version 1 format`() throws {
    let sealed = "AdQ7Yo4AAQIDBAUGBwgJCgsMDQ4PgjVhUb8EQgqIAYLnI9RA5WKUeLBKv28="
    #expect(vault.seal(["a": 1], for: "items/7", salt: Array(0..<16)) == sealed)
  }
}

@Suite struct `The key file` {
  private let directory = FilesDirectory()
  private var path: String { directory.file("connector.key") }

  private func failure() -> VaultKeyError? {
    #expect(throws: VaultKeyError.self) { try ConfigurationVault(keyFile: path) }
  }

  @Test func `is created once and is private to its owner`() throws {
    let first = try ConfigurationVault(keyFile: path)
    var status = stat()
    #expect(stat(path, &status) == 0 && status.st_mode & 0o777 == 0o600)
    #expect(try ConfigurationVault(keyFile: path).keyID == first.keyID)
    unlink(path)
    #expect(try ConfigurationVault(keyFile: path).keyID != first.keyID)
  }

  @Test func `is the same for servers that start together`() async throws {
    for round in 0..<100 {
      let path = "\(path).\(round)"
      async let first = Task.detached { try ConfigurationVault(keyFile: path).keyID }.value
      async let second = Task.detached { try ConfigurationVault(keyFile: path).keyID }.value
      #expect(try await first == second)
    }
  }

  @Test(arguments: [0o640, 0o604, 0o620] as [mode_t])
  func `is rejected when other users can access it`(mode: mode_t) throws {
    _ = try ConfigurationVault(keyFile: path)
    chmod(path, mode)
    #expect(failure()?.hint == "Restrict its permissions: chmod 600 \(path)")
  }

  @Test(arguments: ["", "# none\n", "AAAA\n", "not base64"])
  func `is rejected and left unchanged when it is corrupt`(text: String) throws {
    try directory.write("connector.key", text)
    #expect(failure()?.reason.contains("corrupt") == true)
    #expect(try SmallFile.read(path, bytesMax: 4096) == Array(text.utf8))
  }

  @Test func `is named in the error when it cannot be created`() {
    let failure = #expect(throws: VaultKeyError.self) {
      try ConfigurationVault(keyFile: "/none/connector.key")
    }
    #expect(failure?.reason.contains("/none/connector.key") == true)
  }
}
