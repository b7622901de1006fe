// Helpers that pass text as bytes and read golden files.
import Glibc
import NIOCore

@testable import Wire

/// Passes the UTF-8 bytes of `text` in a separate allocation.
@discardableResult
func withBytes<Result>(
  of text: String, _ body: (UnsafeRawBufferPointer) throws -> Result
) rethrows -> Result {
  try withBytes(of: Array(text.utf8), body)
}

@discardableResult
func withBytes<Result>(
  of bytes: [UInt8], _ body: (UnsafeRawBufferPointer) throws -> Result
) rethrows -> Result {
  // The allocation has exactly the text's size, so that a sanitizer detects every read beyond it.
  let copy = UnsafeMutableRawBufferPointer.allocate(byteCount: bytes.count, alignment: 1)
  defer { copy.deallocate() }
  copy.copyBytes(from: bytes)
  return try body(UnsafeRawBufferPointer(copy))
}

func string(_ bytes: UnsafeRawBufferPointer) -> String { String(decoding: bytes, as: UTF8.self) }

/// Returns the output of `write` as text.
func written(_ write: (inout ByteBuffer) -> Void) -> String {
  var buffer = ByteBuffer()
  write(&buffer)
  return String(buffer: buffer)
}

extension ByteBuffer {
  var array: [UInt8] { Array(readableBytesView) }
}

/// Reads a golden file, which contains hexadecimal bytes. `#` starts a comment.
func golden(_ name: String, folder: StaticString = #filePath) throws -> [UInt8] {
  var bytes: [UInt8] = []
  for line in try goldenLines(name, folder: folder) {
    let digits = line.prefix { $0 != "#" }.filter { $0 != " " }
    var rest = digits[...]
    while !rest.isEmpty {
      guard let byte = UInt8(rest.prefix(2), radix: 16), rest.count >= 2 else {
        throw GoldenFault(line: String(line))
      }
      bytes.append(byte)
      rest = rest.dropFirst(2)
    }
  }
  return bytes
}

func goldenLines(_ name: String, folder: StaticString = #filePath) throws -> [String] {
  let here = String(describing: folder)
  let path = here[..<(here.lastIndex(of: "/") ?? here.startIndex)] + "/Golden/" + name
  guard let file = fopen(String(path), "r") else { throw GoldenFault(line: "no file \(path)") }
  defer { fclose(file) }
  var bytes: [UInt8] = []
  while case let byte = fgetc(file), byte != EOF { bytes.append(UInt8(truncatingIfNeeded: byte)) }
  return String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init)
}

struct GoldenFault: Error {
  let line: String
}
