// Compares SipHash-1-3 with the results of another implementation.
import Testing

@testable import EngineCore

struct SipHashTests {
  /// The values are `hash(bytes(range(count)))` in Python 3.11 with `PYTHONHASHSEED=1`.
  @Test func `hashes equal those of CPython`() {
    let secret: (UInt64, UInt64) = (0xaed6_6ce1_84be_2329, 0xebe9_bbf1_f149_9052)
    let expected: [Int: UInt64] = [
      1: 0xecd3_e5af_cecd_a4b9, 8: 0xc0b5_739e_7e28_dd01, 15: 0xfa87_985f_39e9_7a53,
      36: 0x93fb_df55_3744_06c1, 255: 0x523a_b5eb_e2e1_5f94,
    ]
    for (count, hash) in expected {
      let bytes = (0..<count).map { UInt8($0) }
      let actual = bytes.withUnsafeBytes { SipHash.hash($0, secret: secret) }
      #expect(actual == hash)
    }
  }
}
