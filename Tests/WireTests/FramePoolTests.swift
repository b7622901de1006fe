// Tests that the pool reuses buffers, but never one that is still referenced.
import NIOCore
import Samples
import Testing

@testable import Wire

@Suite struct FramePoolTests {
  private func frame(_ value: String, _ pool: FramePool?) -> Frame {
    withBytes(of: value) { FrameDraft(plain: $0, pool: pool) }.seal(
      shard: ShardID(1), baseOffset: .zero, epoch: Epoch(1), timestamp: Timestamp(milliseconds: 1))
  }

  @Test(arguments: seeds()) func `a referenced frame is never overwritten`(seed: UInt64) {
    var random = Random(seed: seed)
    let pool = FramePool()
    var held: [(bytes: ByteBuffer, value: String)] = []
    func letGo(_ one: (bytes: ByteBuffer, value: String)) {
      #expect(one.bytes == frame(one.value, nil).bytes)
    }
    for number in 0..<1500 {
      let fill = random.below(random.element(of: [40, 40, 1000, 6000]))
      let value = "\"\(number)\(String(repeating: "x", count: fill))\""
      let bytes = frame(value, pool).bytes
      #expect(bytes.storageCapacity < 2 * bytes.readableBytes)
      held.append((bytes.slice(), value))
      // For a while, hold more frames than the pool can track.
      while !held.isEmpty, !(100..<1200).contains(number), !random.oneIn(3) {
        letGo(held.remove(at: random.oneIn(4) ? random.below(held.count) : 0))
      }
    }
    held.forEach(letGo)
  }

  @Test func `an unreferenced buffer is reused`() {
    let pool = FramePool()
    func address(_ frame: Frame) -> Int {
      frame.bytes.withUnsafeReadableBytes { Int(bitPattern: $0.baseAddress) }
    }
    let first = address(frame("1", pool))
    // This allocation would get the same memory if the pool had freed it.
    let other = frame("2", nil)
    let second = frame("3", pool)
    #expect(address(second) == first && address(other) != first)
    #expect(address(frame("4", pool)) != address(second))
  }
}
