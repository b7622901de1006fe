// Parses the regular expressions that can be matched in linear time: no backreferences and no lookaround.
import Wire

struct RegexSyntax {
  typealias CharacterSet = [ClosedRange<UInt32>]

  indirect enum Node {
    case characters(CharacterSet)
    case assertion(Assertion)
    case sequence([Node])
    case alternatives([Node])
    case repetition(Node, minimum: Int, maximum: Int?, isLazy: Bool)
    /// Groups are numbered from 1, in the order of their opening parentheses.
    case group(Node, number: Int)
  }

  enum Assertion {
    case start, end, wordBoundary, notWordBoundary

    /// A character is nil beyond the ends of the text.
    func holds(between previous: UInt32?, and next: UInt32?) -> Bool {
      func isWord(_ character: UInt32?) -> Bool {
        character.map { character in RegexSyntax.word.contains { $0.contains(character) } } ?? false
      }
      return switch self {
      case .start: previous == nil
      case .end: next == nil
      case .wordBoundary: isWord(previous) != isWord(next)
      case .notWordBoundary: isWord(previous) == isWord(next)
      }
    }
  }

  private static let digits: CharacterSet = [0x30...0x39]
  private static let word: CharacterSet = [0x30...0x39, 0x41...0x5a, 0x5f...0x5f, 0x61...0x7a]
  private static let space: CharacterSet = [0x09...0x0d, 0x20...0x20]
  private static let countMax = 1000

  private var rest: ArraySlice<Unicode.Scalar>
  private var ignoresCase = false
  private var groupCount = 0

  static func parse(_ pattern: String, ignoresCase: Bool = false) throws(SQLError) -> Node {
    guard pattern.utf8.count <= 4096 else { throw invalid("it is longer than 4096 bytes") }
    var parser = RegexSyntax(rest: Array(pattern.unicodeScalars)[...])
    parser.ignoresCase = parser.skip("(?i)") || ignoresCase
    let node = try parser.alternatives(depth: 0)
    guard parser.rest.isEmpty else { throw invalid("a closing parenthesis has no opening one") }
    return node
  }

  static func invalid(_ reason: String) -> SQLError {
    SQLError(.failed, "Invalid regular expression: \(reason).")
  }

  private mutating func skip(_ text: String) -> Bool {
    guard rest.starts(with: text.unicodeScalars) else { return false }
    rest.removeFirst(text.unicodeScalars.count)
    return true
  }

  private mutating func alternatives(depth: Int) throws(SQLError) -> Node {
    guard depth <= 50 else { throw Self.invalid("groups are nested more than 50 levels deep") }
    var choices: [Node] = []
    repeat {
      var sequence: [Node] = []
      while let next = rest.first, next != "|", next != ")" {
        let node = try atom(depth: depth)
        sequence.append(try repeated(node))
      }
      choices.append(.sequence(sequence))
    } while skip("|")
    return .alternatives(choices)
  }

  private mutating func atom(depth: Int) throws(SQLError) -> Node {
    if skip("\\b") { return .assertion(.wordBoundary) }
    if skip("\\B") { return .assertion(.notWordBoundary) }
    switch rest.removeFirst() {
    case "^": return .assertion(.start)
    case "$": return .assertion(.end)
    case ".": return .characters(Self.complement([0x0a...0x0a]))
    case "[": return .characters(try bracketedSet())
    case "\\": return .characters(folded(try escape()))
    case "*", "+", "?": throw Self.invalid("a repetition has nothing to repeat")
    case "(":
      let captures = !skip("?:")
      if captures { groupCount += 1 }
      let number = groupCount
      guard !captures || !skip("?") else {
        throw Self.invalid("only (?:...) and a leading (?i) are supported after (?")
      }
      let group = try alternatives(depth: depth + 1)
      guard skip(")") else { throw Self.invalid("a parenthesis is not closed") }
      return captures ? .group(group, number: number) : group
    case let literal: return .characters(folded([literal.value...literal.value]))
    }
  }

  private mutating func repeated(_ node: Node) throws(SQLError) -> Node {
    var (minimum, maximum): (Int, Int?) = (0, nil)
    if skip("+") {
      minimum = 1
    } else if skip("?") {
      maximum = 1
    } else if rest.first == "{", let second = rest.dropFirst().first,
      ("0"..."9").contains(second) || second == ","
    {
      rest.removeFirst()
      minimum = number() ?? 0
      maximum = skip(",") ? number() : minimum
      guard skip("}"), minimum <= maximum ?? minimum, maximum ?? minimum <= Self.countMax else {
        throw Self.invalid("a count must be {n} or {n,m} with n <= m <= \(Self.countMax)")
      }
    } else if !skip("*") {
      return node
    }
    return .repetition(node, minimum: minimum, maximum: maximum, isLazy: skip("?"))
  }

  private mutating func number() -> Int? {
    let digits = rest.prefix { ("0"..."9").contains($0) }
    rest.removeFirst(digits.count)
    return digits.isEmpty ? nil : digits.reduce(0) { min($0 * 10 + Int($1.value - 0x30), 1 << 20) }
  }

  private mutating func bracketedSet() throws(SQLError) -> CharacterSet {
    let isNegated = skip("^")
    var set: CharacterSet = []
    while set.isEmpty || !skip("]") {
      guard !skip("[:") else { throw Self.invalid("use \\d, \\w or \\s instead of [:class:]") }
      let item = try setItem()
      guard item.count == 1, item[0].count == 1, rest.dropFirst().first != "]", skip("-") else {
        set += item
        continue
      }
      let end = try setItem()
      guard end.count == 1, end[0].count == 1, item[0].lowerBound <= end[0].lowerBound else {
        throw Self.invalid("a range in brackets is out of order")
      }
      set.append(item[0].lowerBound...end[0].lowerBound)
    }
    return isNegated ? Self.complement(folded(set)) : folded(set)
  }

  private mutating func setItem() throws(SQLError) -> CharacterSet {
    guard let next = rest.popFirst() else { throw Self.invalid("a bracket is not closed") }
    return next == "\\" ? try escape() : [next.value...next.value]
  }

  private mutating func escape() throws(SQLError) -> CharacterSet {
    guard let letter = rest.popFirst() else { throw Self.invalid("it ends with a backslash") }
    switch letter {
    case "d": return Self.digits
    case "w": return Self.word
    case "s": return Self.space
    case "D": return Self.complement(Self.digits)
    case "W": return Self.complement(Self.word)
    case "S": return Self.complement(Self.space)
    case "n": return [0x0a...0x0a]
    case "r": return [0x0d...0x0d]
    case "t": return [0x09...0x09]
    case "x", "u":
      let length = letter == "x" ? 2 : 4
      guard rest.count >= length,
        let value = UInt32(String(String.UnicodeScalarView(rest.prefix(length))), radix: 16)
      else { throw Self.invalid("\\\(letter) requires \(length) hexadecimal digits") }
      rest.removeFirst(length)
      return [value...value]
    case "0"..."9", "a"..."z", "A"..."Z": throw Self.invalid("\\\(letter) is not supported")
    default: return [letter.value...letter.value]
    }
  }

  /// Adds the other case of ASCII letters if case is ignored.
  private func folded(_ set: CharacterSet) -> CharacterSet {
    guard ignoresCase else { return set }
    let letters: CharacterSet = [0x41...0x5a, 0x61...0x7a]
    return set
      + letters.flatMap { letters in
        set.filter(letters.overlaps).map { $0.clamped(to: letters) }.map {
          ($0.lowerBound ^ 0x20)...($0.upperBound ^ 0x20)
        }
      }
  }

  private static func complement(_ set: CharacterSet) -> CharacterSet {
    var result: CharacterSet = []
    var next: UInt32 = 0
    for range in set.ordered(by: { $0.lowerBound < $1.lowerBound }) {
      if range.lowerBound > next { result.append(next...(range.lowerBound - 1)) }
      next = max(next, range.upperBound + 1)
    }
    return next <= 0x10ffff ? result + [next...0x10ffff] : result
  }
}
