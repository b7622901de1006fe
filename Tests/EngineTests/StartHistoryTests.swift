// Tests which cursors stay valid across restarts and rollbacks of the disk.
import Samples
import Testing
import Wire

@testable import EngineCore

struct StartHistoryTests {
  /// The records of two shards, each with a unique number, and what the server has stored about its starts.
  private struct Disk {
    var shards: [[Int]] = [[], []]
    var history = RestoreHistory()

    var tails: [Offset] { shards.map { Offset(UInt64($0.count)) } }
  }

  @Test(arguments: seeds(40))
  func `a cursor is valid exactly if the disk has the records that it has passed`(seed: UInt64) {
    var random = Random(seed: seed)
    var (disk, snapshots) = (Disk(), [Disk()])
    var issued: [(cursor: Cursor, passed: [[Int]])] = []
    var starts: UInt64 = 0
    for step in 0..<80 {
      switch random.below(10) {
      case 0 where starts < 16, 1 where starts < 16:
        if random.oneIn(2) { disk = snapshots[random.below(snapshots.count)] }
        // A snapshot of an abandoned history would bring back records that its clients were told to be lost.
        snapshots = snapshots.filter {
          zip(disk.shards, $0.shards).allSatisfy { $0.starts(with: $1) }
        }
        starts += 1
        disk.history.starts.record(id: starts, tails: disk.tails)
      case 2: snapshots.append(disk)
      case 3, 4:
        let passed = disk.shards.map { Array($0.prefix(random.below($0.count + 1))) }
        let place = Cursor.Place.allShards(passed.map { Offset(UInt64($0.count)) })
        issued.append((disk.history.cursor(incarnation: 7, place: place), passed))
      default: disk.shards[random.below(2)].append(step)
      }
      for (cursor, passed) in issued {
        let isIntact = zip(disk.shards, passed).allSatisfy { $0.starts(with: $1) }
        #expect((disk.history.validity(of: cursor, incarnation: 7) == .valid) == isIntact)
        #expect(disk.history.validity(of: cursor, incarnation: 8) == .unknown)
      }
    }
  }
}
