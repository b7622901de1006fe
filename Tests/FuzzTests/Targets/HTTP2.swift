// Fuzzes HTTP/2 with arbitrary bytes after a valid preface. Nothing may trap or leak.

@testable import Gateway

/// The connection preface (RFC 9113 §3.4).
let http2Preface = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)

func fuzzHTTP2(_ bytes: UnsafeRawBufferPointer) {
  guard let first = bytes.first else { return }
  // RFC 9113 §3.4 requires a SETTINGS frame next. Half of the inputs omit it.
  let settings: [UInt8] = first < 128 ? [0, 0, 0, 4, 0, 0, 0, 0, 0] : []
  let input = http2Preface + settings + Array(bytes.dropFirst())
  let connection = FuzzConnection(limits: smallLimits)
  _ = connection.run(first & 1 == 0 ? [input] : splitIntoChunks(input, seed: first))
}
