// The list of fuzz targets. fuzz/run.sh runs them under libFuzzer, and the tests replay seeds and mutations of them.

struct FuzzTarget: Sendable {
  let name: String
  /// Traps if a check fails.
  let run: @Sendable (UnsafeRawBufferPointer) -> Void
  /// The number of mutations that a debug build runs in about a second.
  let mutants: Int

  /// To add a target, write its function in a new file and list it here.
  static let all = [
    Self(name: "json", run: fuzzJSON, mutants: 3000),
    Self(name: "ndjson", run: fuzzNDJSON, mutants: 3000),
    Self(name: "frame", run: fuzzFrame, mutants: 3000),
    Self(name: "cursor", run: fuzzCursor, mutants: 3000),
    Self(name: "text", run: fuzzText, mutants: 1500),
    Self(name: "http1", run: fuzzHTTP1, mutants: 150),
    Self(name: "http2", run: fuzzHTTP2, mutants: 300),
    Self(name: "packet", run: fuzzPacket, mutants: 800),
    Self(name: "swim", run: fuzzSwim, mutants: 10),
    Self(name: "sql", run: fuzzSQL, mutants: 50),
    Self(name: "regex", run: fuzzRegex, mutants: 1000),
    Self(name: "object", run: fuzzObject, mutants: 1000),
    Self(name: "xml", run: fuzzXML, mutants: 500),
  ]
}

func check(_ holds: @autoclosure () -> Bool, _ message: String) {
  if !holds() { fatalError(message) }
}
