// The deterministic records of the simulated source, and the state that counts them.
import NIOCore
import Wire

extension [Int] {
  /// The array encoded as JSON.
  var document: ByteBuffer { ByteBuffer(string: description) }

  init?(document: ByteBuffer) {
    self = document.readableBytesView.split { !(48...57).contains($0) }
      .compactMap { Int(String(decoding: $0, as: UTF8.self)) }
    guard self.document == document else { return nil }
  }
}

struct SourceState: Equatable, CustomStringConvertible {
  /// The number of records emitted to each stream.
  var counts: [Int]
  /// The number of states emitted without records.
  var ticks = 0

  var document: ByteBuffer { (counts + [ticks]).document }
  var description: String { "\(counts + [ticks])" }

  init(streams: Int) { counts = Array(repeating: 0, count: streams) }

  init?(_ document: ByteBuffer) {
    guard let numbers = [Int](document: document), let last = numbers.last else { return nil }
    counts = numbers.dropLast()
    ticks = last
  }

  /// Returns true if `other` is ahead in any counter.
  func isBehind(_ other: SourceState) -> Bool {
    ticks < other.ticks || zip(counts, other.counts).contains { $0 < $1 }
  }
}

struct SourceRecord {
  /// The number of connector resets. After each reset, the source starts from the beginning.
  var generation: Int
  var stream: Int
  var index: Int

  private static let pad = String(repeating: "x", count: 100)

  var value: [UInt8] {
    Array("\"\(generation).\(stream).\(index).\(Self.pad.prefix(index * 37 % 90))\"".utf8)
  }
  /// Records of even-numbered streams have keys. There are few keys, so that they repeat often.
  var key: [UInt8]? { stream % 2 == 0 ? Array("key\(index * 5 % 7)".utf8) : nil }

  init(generation: Int, stream: Int, index: Int) {
    self.generation = generation
    self.stream = stream
    self.index = index
  }

  /// Returns nil if `value` was not produced by the source.
  init?(_ value: UnsafeRawBufferPointer) {
    let numbers = value.split { !(48...57).contains($0) }
      .compactMap { Int(String(decoding: $0, as: UTF8.self)) }
    guard numbers.count == 3 else { return nil }
    self.init(generation: numbers[0], stream: numbers[1], index: numbers[2])
    guard value.elementsEqual(self.value) else { return nil }
  }
}
