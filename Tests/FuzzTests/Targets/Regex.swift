// Fuzzes the regular expressions of SQL, and compares both matchers with a model that uses no automaton.
@testable import SQLCore

/// The first line is the pattern, and the rest is the text to search.
func fuzzRegex(_ bytes: UnsafeRawBufferPointer) {
  let line = bytes.prefix { $0 != UInt8(ascii: "\n") }
  let pattern = String(decoding: line, as: UTF8.self)
  let subject = Array(bytes.dropFirst(line.count + 1).prefix(RegexModel.charactersMax))
  let text = String(decoding: subject, as: UTF8.self)
  checkEscaping(of: text)
  guard let expression = try? RegularExpression(pattern, capturing: true) else { return }
  // The limits are checked before each node, so the last nodes can exceed them.
  check(expression.program.count < 5000 && expression.ranges.count < 100_000, "the size is bounded")
  // The model needs valid UTF-8, so the original bytes only compare the two matchers.
  if !subject.elementsEqual(text.utf8) { _ = firstMatch(of: expression, in: subject) }
  let found = firstMatch(of: expression, in: Array(text.utf8))

  let syntax = try! RegexSyntax.parse(pattern)
  var model = RegexModel(text: text.unicodeScalars.map(\.value))
  let offsets = text.unicodeScalars.reduce(into: [0]) { $0.append($0.last! + UTF8.width($1)) }
  for start in offsets.indices {
    guard let ends = try? model.ends(of: syntax, from: 1 << start) else { return }
    guard ends != 0 else { continue }
    check(found?.lowerBound == offsets[start], "the match is the leftmost one")
    let end = offsets.firstIndex { $0 == found?.upperBound }
    return check(end.map { ends >> $0 & 1 } == 1, "the pattern matches the matched text")
  }
  check(found == nil, "there is no match unless the model has one")
}

private func firstMatch(of expression: RegularExpression, in text: [UInt8]) -> Range<Int>? {
  text.withUnsafeBytes { text in
    let match = try! expression.match(in: text, from: 0) { false }
    let occurs = try! expression.occurs(in: text) { false }
    check(occurs == (match != nil), "both matchers agree")
    guard let match else { return nil }
    for group in 0..<expression.groupCount {
      check(match.text(of: group, in: text).count <= match.range.count, "a group fits its match")
    }
    return match.range
  }
}

private func checkEscaping(of text: String) {
  let pattern = text.unicodeScalars.map {
    $0.properties.isAlphabetic || ("0"..."9").contains($0) ? "\($0)" : "\\\($0)"
  }
  let expression = try! RegularExpression(pattern.joined(), capturing: true)
  check(
    firstMatch(of: expression, in: Array(text.utf8)) == 0..<text.utf8.count,
    "escaped text matches itself")
}

/// Evaluates a syntax tree on sets of positions in the text, which have one bit for each position.
private struct RegexModel {
  struct TooSlow: Error {}

  static let charactersMax = UInt64.bitWidth - 1

  let text: [UInt32]
  /// Nested repetitions take exponential time here.
  var stepsLeft = 5000

  /// Returns the positions at which a match can end if it begins at one of `starts`.
  mutating func ends(of node: RegexSyntax.Node, from starts: UInt64) throws -> UInt64 {
    guard starts != 0 else { return 0 }
    stepsLeft -= 1
    guard stepsLeft > 0 else { throw TooSlow() }
    switch node {
    case .characters(let set):
      return filter(starts) { _, next in next != nil && set.contains { $0.contains(next!) } } << 1
    case .assertion(let assertion): return filter(starts, by: assertion.holds)
    case .group(let node, _): return try ends(of: node, from: starts)
    case .sequence(let nodes): return try nodes.reduce(starts) { try ends(of: $1, from: $0) }
    case .alternatives(let nodes):
      return try nodes.reduce(0) { try $0 | ends(of: $1, from: starts) }
    case .repetition(let node, let minimum, let maximum, _):
      var latest = starts
      for _ in 0..<minimum { latest = try ends(of: node, from: latest) }
      var (all, count) = (latest, minimum)
      while latest != 0, count != maximum {
        latest = try ends(of: node, from: latest) & ~all
        all |= latest
        count += 1
      }
      return all
    }
  }

  /// Keeps the positions for which `holds` accepts the previous and the next character.
  private func filter(_ positions: UInt64, by holds: (UInt32?, UInt32?) -> Bool) -> UInt64 {
    var (rest, kept) = (positions, UInt64(0))
    while rest != 0 {
      let index = rest.trailingZeroBitCount
      rest &= rest - 1
      if holds(index > 0 ? text[index - 1] : nil, index < text.count ? text[index] : nil) {
        kept |= 1 << index
      }
    }
    return kept
  }
}
