// A quick, deterministic fuzz run: each target gets its seeds and mutations of them.
import Foundation
import Testing
import Wire

@Suite(.serialized) struct SeedTests {
  /// The libFuzzer package, which contains the seeds.
  private static let package = URL(filePath: #filePath).deletingLastPathComponent()
    .deletingLastPathComponent().deletingLastPathComponent().appending(path: "fuzz")

  /// A failed check ends the process and leaves its input in `fuzz/corpus/found`, as `make fuzz` does.
  @Test(arguments: FuzzTarget.all.map(\.name))
  func `seeds and their mutations pass all checks`(name: String) throws {
    let target = try #require(FuzzTarget.all.first { $0.name == name })
    let seeds = try FileManager.default.contentsOfDirectory(
      at: Self.package.appending(path: "seeds/\(name)"), includingPropertiesForKeys: nil
    ).sorted { $0.path < $1.path }.map { [UInt8](try Data(contentsOf: $0)) }
    #expect(!seeds.isEmpty)
    let found = Self.package.appending(path: "corpus/found")
    try FileManager.default.createDirectory(at: found, withIntermediateDirectories: true)
    let file = found.appending(path: "\(name)-replayed")
    var random = Random(seed: 42)
    for input in seeds + (0..<target.mutants).map({ _ in Self.mutant(of: seeds, &random) }) {
      try Data(input).write(to: file)
      input.withUnsafeBytes(target.run)
    }
    try FileManager.default.removeItem(at: file)
  }

  /// Applies a few libFuzzer-style mutations to a seed.
  private static func mutant(of seeds: [[UInt8]], _ random: inout Random) -> [UInt8] {
    var bytes = seeds[random.below(seeds.count)]
    for _ in 0...random.below(4) where !bytes.isEmpty {
      let offset = random.below(bytes.count)
      let range = offset..<min(bytes.count, offset + 1 + random.below(16))
      switch random.below(6) {
      case 0: bytes[offset] ^= 1 << UInt8(random.below(8))
      case 1: bytes[offset] = UInt8(truncatingIfNeeded: random.next())
      case 2: bytes.removeSubrange(range)
      case 3: bytes.insert(contentsOf: bytes[range], at: random.below(bytes.count))
      case 4: bytes.removeSubrange(offset...)
      default:
        let other = seeds[random.below(seeds.count)]
        bytes.replaceSubrange(offset..., with: other.suffix(random.below(other.count + 1)))
      }
    }
    return bytes
  }
}
