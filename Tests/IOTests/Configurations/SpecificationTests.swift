// Tests how the secrets in a configuration are found, masked and restored.
import Testing
import Wire

@testable import IO

private func specification(_ schema: JSONValue, paths: [String] = []) -> Specification {
  let type = ConnectorType(
    name: "source-x", kind: .source, program: .command(["/bin/true"]),
    secretPaths: paths.compactMap { JSONPointer($0) })
  return Specification(type: type, spec: ["connectionSpecification": schema])
}

private let secret: JSONValue = ["type": "string", "airbyte_secret": true]

@Suite struct `Secrets of a configuration` {
  @Test(
    arguments: [
      (["properties": ["a": secret]], ["a": "x", "b": "y"], ["a": "****", "b": "y"]),
      (["properties": ["a": ["properties": ["b": secret]]]], ["a": ["b": 7]], ["a": ["b": "****"]]),
      (["properties": ["a": ["items": secret]]], ["a": ["x", "y"]], ["a": ["****", "****"]]),
      (
        ["properties": ["a": ["items": [["type": "string"], secret]]]], ["a": ["x"]],
        ["a": ["****"]]
      ),
      (
        [
          "properties": [
            "a": ["oneOf": [["properties": ["t": secret]], ["properties": ["u": [:]]]]]
          ]
        ],
        ["a": ["t": "x", "u": "y"]], ["a": ["t": "****", "u": "y"]]
      ),
      (["anyOf": [["properties": ["a": secret]]]], ["a": "x"], ["a": "****"]),
      (["allOf": [["properties": ["a": secret]]]], ["a": "x"], ["a": "****"]),
      (
        ["additionalProperties": secret, "properties": ["b": [:]]], ["a": "x", "b": "y"],
        ["a": "****", "b": "y"]
      ),
      (
        ["$defs": ["k/1": secret], "properties": ["a": ["$ref": "#/$defs/k~11"]]], ["a": "x"],
        ["a": "****"]
      ),
      (["properties": ["a": ["$ref": "https://example.org/key"]]], ["a": "x"], ["a": "****"]),
      (
        ["properties": ["a": ["type": "object", "airbyte_secret": true]]],
        ["a": ["id": 1, "key": "x"]], ["a": "****"]
      ),
      (["properties": ["a": secret]], ["a": nil], ["a": nil]),
      (["properties": ["a": ["airbyte_secret": false]]], ["a": "x"], ["a": "x"]),
      (true, ["a": "x"], ["a": "x"]),
    ] as [(JSONValue, JSONValue, JSONValue)])
  func `are masked wherever the schema marks them`(
    schema: JSONValue, config: JSONValue, shown: JSONValue
  ) throws {
    let specification = specification(schema)
    #expect(specification.masked(config) == shown)
    #expect(try specification.unmasked(shown, keeping: config) == config)
  }

  @Test func `are found with a recursive schema`() {
    let node: JSONValue = [
      "properties": ["next": ["$ref": "#"], "other": ["$ref": "#"], "key": secret],
      "anyOf": [["$ref": "#"]],
    ]
    let config: JSONValue = ["next": ["other": ["next": ["key": "x", "name": "y"]]]]
    #expect(
      specification(node).masked(config)
        == ["next": ["other": ["next": ["key": "****", "name": "y"]]]])
  }

  @Test func `include the operator's paths, in which * matches any field`() {
    let specification = specification([:], paths: ["/credentials/*/token", "/key"])
    let config: JSONValue = [
      "credentials": [["token": "x", "user": "u"]], "key": ["a": 1], "token": "t",
    ]
    #expect(
      specification.masked(config)
        == ["credentials": [["token": "****", "user": "u"]], "key": "****", "token": "t"])
  }

  @Test func `follow a declarative connector's own specification, whose manifest stays visible`() {
    let manifest: JSONValue = [
      "definitions": ["spec": ["connection_specification": ["properties": ["api_key": secret]]]],
      "spec": ["$ref": "#/definitions/spec"],
    ]
    let config: JSONValue = ["__injected_declarative_manifest": manifest, "api_key": "k"]
    let specification = specification([
      "properties": ["__injected_declarative_manifest": ["additionalProperties": true]]
    ])
    #expect(
      specification.masked(config)
        == ["__injected_declarative_manifest": manifest, "api_key": "****"])
  }
}

@Suite struct `A masked secret in a request` {
  private let accounts = specification([
    "properties": ["accounts": ["items": ["properties": ["key": secret]]], "password": secret]
  ])

  @Test func `keeps the old secret while other fields change`() throws {
    #expect(
      try accounts.unmasked(
        ["password": "****", "user": "new"], keeping: ["password": "old", "user": "u"])
        == ["password": "old", "user": "new"])
    #expect(
      try accounts.unmasked(["password": "new"], keeping: ["password": "old"])
        == ["password": "new"])
  }

  @Test func `is rejected with its location if there is no old secret`() {
    for old in [nil, .some(["user": "u"]), .some(["password": nil])] as [JSONValue?] {
      #expect(throws: Specification.MissingSecret(pointer: JSONPointer(tokens: ["password"]))) {
        try accounts.unmasked(["password": "****"], keeping: old)
      }
    }
  }

  @Test func `is ordinary text in a field that is not secret`() throws {
    #expect(try accounts.unmasked(["user": "****"], keeping: ["user": "u"]) == ["user": "****"])
  }

  @Test func `follows reordered array elements, and is rejected when the match is ambiguous`()
    throws
  {
    let old: JSONValue = [
      "accounts": [["name": "a", "key": "1"], ["name": "b", "key": "2"]]
    ]
    #expect(
      try accounts.unmasked(["accounts": [["name": "b", "key": "****"]]], keeping: old)
        == ["accounts": [["name": "b", "key": "2"]]])
    #expect(
      try accounts.unmasked(
        ["accounts": [["name": "a", "key": "****"], ["name": "c", "key": "****"]]], keeping: old)
        == ["accounts": [["name": "a", "key": "1"], ["name": "c", "key": "2"]]])
    #expect(
      throws: Specification.MissingSecret(pointer: JSONPointer(tokens: ["accounts", "0", "key"]))
    ) {
      try accounts.unmasked(["accounts": [["name": "c", "key": "****"]]], keeping: old)
    }
  }
}

@Suite struct `Values to redact` {
  @Test func `include the values inside secrets that are JSON documents`() {
    let specification = specification(["properties": ["a": secret, "o": secret, "n": secret]])
    let account = #"{"type":"key","private_key":"-----BEGIN\nabc"}"#
    let config: JSONValue = ["a": .string(account), "o": ["x": "y", "z": true], "n": 12, "b": "c"]
    #expect(
      Set(specification.secrets(in: config)) == [account, "-----BEGIN\nabc", "y", "12"])
  }
}
