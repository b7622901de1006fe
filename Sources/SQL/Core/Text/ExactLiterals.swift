// Rewrites numeric literals so that they equal the same digits in a record.
import CSQLite
import Glibc
import Wire

extension SQLText {
  mutating func makeLiteralsExact(in tree: SyntaxTree, using connection: SQLConnection) {
    for test in tree.expressions
    where test.kind == .membership || test.isComparison && !test.isInequality {
      for operand in test.children { rewriteBigInteger(operand) }
    }
    for (index, token) in tokens.enumerated() where token.kind == .number {
      if token.text.utf8.contains(where: { $0 &- UInt8(ascii: "0") > 9 }),
        let number = Double(token.text), number.isFinite,
        !token.text.asciiLowercased.hasPrefix("0x"),
        token.text.utf8.count > 5 || token.text.utf8.contains(where: { $0 | 0x20 == 0x65 })
      {
        // SQLite rounds a few decimals to the neighbour of the nearest double. With all of that double's digits, it
        // cannot.
        guard let parsed = connection.evaluateReal(token.text), parsed != number else { continue }
        var digits = [UInt8](repeating: 0, count: 40)
        let count = withVaList([number]) { vsnprintf(&digits, 40, "%.17e", $0) }
        replace(index, with: String(decoding: digits.prefix(Int(count)), as: UTF8.self))
      }
    }
  }

  /// SQLite would round an integer beyond 64 bits, while a field holds it as a blob of digits. In a test for equality,
  /// the literal becomes such a blob too.
  private mutating func rewriteBigInteger(_ operand: Expression) {
    let literal = operand.kind == .prefix && operand.name == "-" ? operand.children[0] : operand
    guard tokens[literal.token].kind == .number, literal.name.utf8.count > 18,
      literal.name.allSatisfy(\.isNumber),
      case let digits = tokens[operand.range].map(\.text).joined(), Int64(digits) == nil
    else { return }
    if literal !== operand { replace(operand.token, with: " ") }
    replace(literal.token, with: " x'" + digits.utf8.map { String($0, radix: 16) }.joined() + "'")
  }
}
