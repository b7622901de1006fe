// A read of known frames at a random offset and size, with a check of its result.
import Engine
import Samples
import Testing
import Wire

struct SampleRead {
  let offset: Offset
  let bytesMax: Int
  private let frames: [Frame]

  init(of samples: [SampleFrame], _ random: inout Random) {
    frames = samples.map(\.frame)
    let (start, end) = (frames[0].baseOffset, frames[frames.count - 1].endOffset)
    offset = start + random.below(end.distance(from: start))
    bytesMax = random.element(of: [1, 500, 3000, 1 << 20])
  }

  /// Expects complete, identical frames from the one that contains `offset`. Only a single frame may exceed `bytesMax`.
  func check(_ outcome: ReadOutcome) {
    guard case .frames(let chunk) = outcome else {
      Issue.record("offset \(offset), \(bytesMax) bytes: \(outcome.name)")
      return
    }
    let expected = frames.filter { $0.endOffset > offset && $0.baseOffset < chunk.end }
    #expect(expected.count == 1 || chunk.byteCount <= bytesMax)
    #expect(chunk.start == expected.first?.baseOffset && chunk.end == expected.last?.endOffset)
    #expect(chunk.hasOpaque == expected.contains { $0.flags.contains(.opaque) })
    let bytes = chunk.buffers.flatMap { Array($0.readableBytesView) }
    #expect(bytes == expected.flatMap { Array($0.bytes.readableBytesView) })
  }
}
