// Tests the forecast of a full disk.
import Testing

@testable import Gateway

struct StorageTrendTests {
  private static let gibibyte = 1 << 30

  /// - Parameter used: The gibibytes that the stream `logs` and other programs use after some hours, out of 240.
  private func trend(hours: Int, used: (Int) -> (logs: Int, others: Int)) -> StorageTrend {
    var trend = StorageTrend()
    for hour in 0...hours {
      let (logs, others) = used(hour)
      trend.add(
        freeBytes: (240 - logs - others) * Self.gibibyte,
        sizes: ["archive": 500 * Self.gibibyte, "logs": logs * Self.gibibyte, "tiny": hour],
        at: .seconds(hour * 3600))
    }
    return trend
  }

  @Test func `steady growth gives the time and the stream that grows`() throws {
    let steady = trend(hours: 24) { ($0, 0) }
    let time = try #require(steady.timeUntilFull)
    #expect(abs(time / .seconds(3600) - 216) < 0.01)
    #expect(steady.growingStreams.map(\.name) == ["logs"])
  }

  @Test func `one import, other programs and a short history give no forecast`() {
    #expect(trend(hours: 24) { ($0 > 20 ? 200 : 0, 0) }.timeUntilFull == nil)
    #expect(trend(hours: 24) { (0, $0) }.timeUntilFull ?? .seconds(1e9) >= .seconds(1e9))
    #expect(trend(hours: 2) { ($0, 0) }.timeUntilFull == nil)
  }
}
