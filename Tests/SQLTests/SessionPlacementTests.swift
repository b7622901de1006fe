// Tests the assignment of continuous sessions to workers.
import Testing
import Wire

@testable import SQL

@Suite struct SessionPlacementTests {
  @Test(arguments: 0..<5 as Range<UInt64>)
  func `a file has one worker at a time, and the number of files is limited`(seed: UInt64) {
    var random = Random(seed: seed)
    var placement = SessionPlacement(workers: 8, sessionsMax: 5)
    var claims: [(file: String, worker: Int)] = []
    for _ in 0..<500 {
      let file = "f\(random.below(9))"
      let holder = claims.first { $0.file == file }?.worker
      switch random.below(6) {
      case 0: placement.isolate(file, now: .zero)
      case 1: claims.append((file, placement.admitRemoval(of: file)))
      case 2:
        let worker = placement.admit(file: file, isTemporary: false, now: .zero)
        #expect((worker == nil) == (holder == nil && Set(claims.map(\.file)).count >= 5))
        if let worker { claims.append((file, worker)) }
      default:
        if !claims.isEmpty { placement.release(claims.remove(at: random.below(claims.count)).file) }
      }
      #expect(Set(claims.filter { $0.file == file }.map(\.worker)).count <= 1)
    }
  }

  @Test func `a slow statement is isolated for a limited time`() throws {
    var placement = SessionPlacement(workers: 4, sessionsMax: 5)
    placement.isolate("slow", now: .zero)
    let groups = [Duration.zero, SessionPlacement.isolationTime].map { now in
      defer { placement.release("slow") }
      return placement.admit(file: "slow", isTemporary: false, now: now).map {
        placement.groups[$0]
      }
    }
    #expect(groups == [.isolated, .regular])
  }

  @Test func `a session that follows the removal of its file runs on a regular worker`() {
    var placement = SessionPlacement(workers: 4, sessionsMax: 5)
    _ = placement.admitRemoval(of: "reset")
    let worker = placement.admit(file: "reset", isTemporary: false, now: .zero)
    #expect(worker.map { placement.groups[$0] } == .regular)
  }
}
