// Searches text for a regular expression in linear time, by following all states of its automaton at once.
import Wire

final class RegularExpression {
  enum Instruction {
    /// Consumes a character that is in `ranges[start..<end]`.
    case consume(start: Int, end: Int)
    case assert(RegexSyntax.Assertion)
    /// Continues at the next instruction and at the target. The first is preferred, unless the fork is lazy.
    case fork(Int), lazyFork(Int)
    /// Notes the position at which a group starts or ends.
    case save(Int)
    case jump(Int)
    case accept
  }

  /// Bounds the work for each character.
  private static let instructionsMax = 4000

  let ignoresCase: Bool
  /// The number of groups that a match has, including the whole match.
  private(set) var groupCount = 1
  private let capturing: Bool
  private(set) var program: [Instruction] = []
  private(set) var ranges: [ClosedRange<UInt32>] = []
  /// Counts visited nodes, because repeating an empty group adds no instruction.
  private var compileSteps = 0

  /// - Parameter capturing: Whether `match` will be called.
  init(_ pattern: String, capturing: Bool = false, ignoresCase: Bool = false) throws(SQLError) {
    self.capturing = capturing
    self.ignoresCase = ignoresCase
    try compile(.group(RegexSyntax.parse(pattern, ignoresCase: ignoresCase), number: 0))
    program.append(.accept)
  }

  /// - Parameter isExpired: Is called now and then, and stops the search by returning true.
  func occurs(in text: RawBytes, isExpired: () -> Bool) throws(SQLError) -> Bool {
    let size = program.count
    let found = withUnsafeTemporaryAllocation(of: Int32.self, capacity: 4 * size + 1) { memory in
      memory.initialize(repeating: -1)
      return search(text, memory: memory, isExpired: isExpired)
    }
    guard let found else { throw .interrupted }
    return found
  }

  /// Returns nil if the time ran out.
  private func search(
    _ text: RawBytes, memory: UnsafeMutableBufferPointer<Int32>, isExpired: () -> Bool
  ) -> Bool? {
    let (program, ranges) = (program, ranges)
    // The text position at which each instruction was last visited.
    let visited = memory.baseAddress.unsafelyUnwrapped
    // The instructions for the next character.
    let survivors = visited + program.count
    // The instructions still to visit for this character.
    let pending = survivors + program.count
    var (position, survivorCount, work) = (0, 0, 0)
    var previous: UInt32?
    while true {
      let (character, length) = Self.character(in: text, at: position)
      pending.update(from: survivors, count: survivorCount)
      // A match can start at any position.
      pending[survivorCount] = 0
      var pendingCount = survivorCount + 1
      survivorCount = 0
      while pendingCount > 0 {
        pendingCount -= 1
        var counter = Int(pending[pendingCount])
        thread: while visited[counter] != Int32(position) {
          visited[counter] = Int32(position)
          work += 1
          switch program[counter] {
          case .accept: return true
          case .jump(let target): counter = target
          case .save: counter += 1
          case .fork(let target), .lazyFork(let target):
            pending[pendingCount] = Int32(target)
            pendingCount += 1
            counter += 1
          case .assert(let assertion):
            guard assertion.holds(between: previous, and: character) else { break thread }
            counter += 1
          case .consume(let start, let end):
            if let character, (start..<end).contains(where: { ranges[$0].contains(character) }) {
              survivors[survivorCount] = Int32(counter + 1)
              survivorCount += 1
            }
            break thread
          }
        }
      }
      guard character != nil else { return false }
      (previous, position) = (character, position + length)
      if work > 50_000 {
        if isExpired() { return nil }
        work = 0
      }
    }
  }

  /// Decodes the character at `position`, which is nil at the end. An invalid byte is U+FFFD.
  @inline(always)
  static func character(in text: RawBytes, at position: Int) -> (UInt32?, length: Int) {
    guard position < text.count, let base = text.baseAddress else { return (nil, 0) }
    let bytes = base.assumingMemoryBound(to: UInt8.self) + position
    guard bytes[0] >= 0x80 else { return (UInt32(bytes[0]), 1) }
    let length = UTF8Check.sequence(bytes, text.count - position)
    guard length > 0 else { return (0xfffd, 1) }
    let lead = UInt32(bytes[0] & (0x7f >> length))
    return ((1..<length).reduce(lead) { $0 << 6 | UInt32(bytes[$1] & 0x3f) }, length)
  }

  private func compile(_ node: RegexSyntax.Node) throws(SQLError) {
    compileSteps += 1
    guard program.count < Self.instructionsMax, compileSteps < 10 * Self.instructionsMax,
      ranges.count < 10 * Self.instructionsMax
    else { throw RegexSyntax.invalid("it is too large. Use smaller repetition counts") }
    switch node {
    case .characters(let set):
      program.append(.consume(start: ranges.count, end: ranges.count + set.count))
      ranges += set
    case .assertion(let assertion): program.append(.assert(assertion))
    case .sequence(let nodes): for node in nodes { try compile(node) }
    case .alternatives(let nodes):
      var exits: [Int] = []
      for node in nodes.dropLast() {
        let fork = reserve()
        try compile(node)
        exits.append(reserve())
        program[fork] = .fork(program.count)
      }
      try compile(nodes[nodes.count - 1])
      for exit in exits { program[exit] = .jump(program.count) }
    case .group(let node, let number):
      guard capturing, number < Self.groupsMax else { return try compile(node) }
      groupCount = max(groupCount, number + 1)
      program.append(.save(2 * number))
      try compile(node)
      program.append(.save(2 * number + 1))
    case .repetition(let node, let minimum, let maximum, let isLazy):
      for _ in 0..<minimum { try compile(node) }
      var forks: [Int] = []
      for _ in minimum..<(maximum ?? minimum + 1) {
        forks.append(reserve())
        try compile(node)
      }
      if maximum == nil { program.append(.jump(forks[0])) }
      for fork in forks { program[fork] = isLazy ? .lazyFork(program.count) : .fork(program.count) }
    }
  }

  /// Appends an instruction that is filled in later, and returns its index.
  private func reserve() -> Int {
    program.append(.accept)
    return program.count - 1
  }
}
