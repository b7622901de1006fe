// Tests which commits can be in flight together, for any order of completion.
import Testing
import Wire

@testable import IO
@testable import RunJournals

struct CommitQueueTests {
  private typealias Queue = CommitQueue<String, Int>

  private func commit(_ number: UInt64, _ targets: String...) -> Queue.Commit {
    Queue.Commit(frames: targets.map { ($0, 0, 10) }, number: number)
  }

  /// Describes the steps that start: `1a` for a direct commit, and `[1 2]` for a group.
  private func begun(_ queue: inout Queue) -> [String] {
    var steps: [String] = []
    while let step = queue.next() {
      switch step {
      case .direct(let commit): steps.append("\(commit.number)\(commit.frames[0].target)")
      case .group(let commits):
        steps.append("[" + commits.map { "\($0.number)" }.joined(separator: " ") + "]")
      }
    }
    return steps
  }

  @Test func `single-frame commits to one target are pipelined`() {
    var queue = Queue(groupBytesMax: 100)
    queue.add(commit(1, "a"))
    queue.add(commit(2, "a"))
    #expect(begun(&queue) == ["1a", "2a"])
    queue.add(commit(3, "b"))
    queue.add(commit(4, "a"))
    #expect(begun(&queue) == [], "another target waits until those before are durable")
    queue.finish([commit(1, "a")])
    #expect(begun(&queue) == [])
    queue.finish([commit(2, "a")])
    #expect(begun(&queue) == ["[3 4]"])
    queue.finish([commit(3, "b"), commit(4, "a")])
    #expect(queue.isIdle && queue.bytes == 0)
  }

  @Test func `a commit for several targets runs alone`() {
    var queue = Queue(groupBytesMax: 25)
    queue.add(commit(1, "a", "b"))
    queue.add(commit(2, "a"))
    #expect(begun(&queue) == ["[1]"], "two would be larger than a group")
    queue.finish([commit(1, "a", "b")])
    #expect(begun(&queue) == ["2a"])
  }

  @Test func `no commit overtakes an earlier one in any order of completion`() {
    for seed in 0..<200 {
      var random = Random(seed: UInt64(seed))
      var queue = Queue(groupBytesMax: 60)
      var inFlight: [[Queue.Commit]] = []
      var targetsInFlight: Set<String> = []
      var next: UInt64 = 1
      for _ in 0..<200 {
        if random.oneIn(2) {
          let count = 1 + random.below(2)
          let frames = (0..<count).map { _ in ("abc".split(separator: "")[random.below(3)], 0, 10) }
          queue.add(
            Queue.Commit(frames: frames.map { (String($0.0), $0.1, $0.2) }, number: next))
          next += 1
        }
        while let step = queue.next() {
          switch step {
          case .direct(let commit):
            targetsInFlight.insert(commit.frames[0].target)
            #expect(targetsInFlight.count == 1, "seed \(seed)")
            inFlight.append([commit])
          case .group(let commits):
            #expect(inFlight.isEmpty, "seed \(seed)")
            inFlight.append(commits)
          }
        }
        if random.oneIn(2), !inFlight.isEmpty { queue.finish(inFlight.removeFirst()) }
        if inFlight.isEmpty { targetsInFlight = [] }
      }
    }
  }
}
