// Rewrites numeric literals so that they equal the same digits in a record.
import CSQLite
import Glibc
import Wire

extension SQLText {
  mutating func makeLiteralsExact(using connection: SQLConnection) {
    for (index, token) in tokens.enumerated() where token.kind == .number {
      if token.text.utf8.allSatisfy({ $0 &- UInt8(ascii: "0") <= 9 }) {
        if token.text.utf8.count > 18 { rewriteBigInteger(at: index) }
      } else if let number = Double(token.text), number.isFinite,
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
  private mutating func rewriteBigInteger(at index: Int) {
    let start = outline.syntax(at: index - 1) == "-" ? index - 1 : index
    let digits = tokens[start...index].map(\.text).joined()
    guard Int64(digits) == nil else { return }
    let before = outline.syntax(at: start - 1)
    let isOperand =
      StatementOutline.equalities.contains(before)
      || (before == "not" && outline.syntax(at: start - 2) == "is")
      || (start == index && StatementOutline.equalities.contains(outline.syntax(at: index + 1)))
    guard isOperand || outline.isListItem(at: start) else { return }
    if start < index { replace(start, with: " ") }
    replace(index, with: " x'" + digits.utf8.map { String($0, radix: 16) }.joined() + "'")
  }
}
