// Finds the leftmost match of a regular expression and its groups, in linear time (Pike's algorithm).
import Wire

extension RegularExpression {
  /// The whole match, and the groups that `\1` to `\9` can name.
  static let groupsMax = 10

  struct Match {
    /// The start and end of each group, or -1.
    fileprivate var positions = SIMD32<Int32>(repeating: -1)

    var range: Range<Int> { Int(positions[0])..<Int(positions[1]) }

    func text(of group: Int, in text: RawBytes) -> RawBytes {
      let (start, end) = (Int(positions[2 * group]), Int(positions[2 * group + 1]))
      return start < 0 || end < start ? .empty : text.part(from: start, to: end)
    }
  }

  func checked(group: Int64) throws(SQLError) -> Int {
    guard (0..<Int64(groupCount)).contains(group) else {
      throw SQLError(
        .failed, "The number of a group must be from 0 to \(groupCount - 1) for this pattern.")
    }
    return Int(group)
  }

  /// Prefers earlier alternatives and longer repetitions, as Perl does.
  /// - Parameter isExpired: Is called now and then, and stops the search by returning true.
  func match(in text: RawBytes, from start: Int, isExpired: () -> Bool) throws(SQLError) -> Match? {
    typealias Thread = (counter: Int, match: Match)
    var visited = [Int](repeating: -1, count: program.count)
    // The threads that have consumed the previous character, and those still to follow, the preferred one last.
    var survivors: [Thread] = []
    var pending: [Thread] = []
    var best: Match?
    var (position, work) = (start, 0)
    // Only word boundaries and the start look back, and no character outside ASCII is part of a word.
    var previous = start > 0 ? UInt32(text[start - 1]) : nil
    while true {
      let (character, length) = Self.character(in: text, at: position)
      if best == nil { pending.append((0, Match())) }
      pending += survivors.reversed()
      survivors.removeAll(keepingCapacity: true)
      while var (counter, match) = pending.popLast() {
        guard visited[counter] != position else { continue }
        visited[counter] = position
        work += 1
        switch program[counter] {
        case .accept:
          best = match
          pending.removeAll(keepingCapacity: true)
          continue
        case .jump(let target): counter = target - 1
        case .fork(let target): pending.append((target, match))
        case .lazyFork(let target):
          pending.append((counter + 1, match))
          counter = target - 1
        case .save(let slot): match.positions[slot] = Int32(position)
        case .assert(let assertion):
          guard assertion.holds(between: previous, and: character) else { continue }
        case .consume(let first, let end):
          if let character, ranges[first..<end].contains(where: { $0.contains(character) }) {
            survivors.append((counter + 1, match))
          }
          continue
        }
        pending.append((counter + 1, match))
      }
      if character == nil || (best != nil && survivors.isEmpty) {
        if isExpired() { throw .interrupted }
        return best
      }
      (previous, position) = (character, position + length)
      if work > 50_000 {
        if isExpired() { throw .interrupted }
        work = 0
      }
    }
  }
}
