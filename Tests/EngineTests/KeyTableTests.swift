// Compares the compact table of idempotency keys with a plain list.
import Testing
import Wire

@testable import EngineCore

struct KeyTableTests {
  @Test(arguments: [1, 2, 3, 4] as [UInt64])
  func `lookups match a list through growth, rollbacks, expiry and clock steps`(seed: UInt64) {
    var state = seed
    func below(_ limit: Int) -> Int {
      state = state &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
      return Int(state >> 33) % limit
    }
    // The longer time makes the index large enough to be divided into pages.
    let kept: Int64 = seed % 2 == 0 ? 16_000 : 500
    var table = KeyTable(kept: .milliseconds(kept))
    var list: ArraySlice<String> = []
    var uses: [String: KeyUse] = [:]
    var (now, tail) = (Timestamp(milliseconds: 1 << 40), UInt64(0))
    for _ in 0..<25_000 {
      now.milliseconds += Int64(below(3))
      switch below(10_000) {
      case 0: table = KeyTable(table.log, kept: .milliseconds(kept))
      case 1: now.milliseconds += kept
      case 2:
        now.milliseconds -= 1_000_000
        for key in list { uses[key]!.timestamp = now }
      case 3..<20: table.sweep(now: now)
      case 20..<30:
        for _ in 0..<min(list.count, below(200)) {
          tail = uses.removeValue(forKey: list.removeLast())!.offsets.lowerBound.rawValue
        }
        table.truncate(at: Offset(tail))
      default: break
      }
      while let key = list.first, uses[key]!.timestamp.milliseconds < now.milliseconds - kept {
        uses[list.removeFirst()] = nil
      }
      let number = below(Int(kept) * 4)
      let key = String(repeating: "k", count: number % 16 == 0 ? 250 : number % 9) + "\(number)"
      let found = key.withKeyBytes { table.find($0, now: now) }
      let isEqual = found == uses[key] && table.log.count == list.count
      #expect(isEqual)
      guard isEqual else { return }
      guard found == nil else { continue }
      let end = tail + 1 + UInt64(below(300))
      let use = KeyUse(
        digest: BodyDigest(high: state, low: tail), offsets: Offset(tail)..<Offset(end),
        timestamp: now)
      key.withKeyBytes { table.append($0, use) }
      list.append(key)
      (uses[key], tail) = (use, end)
    }
  }
}
