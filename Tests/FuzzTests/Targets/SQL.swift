// Fuzzes the SQL tokenizer, parser and rewriter. Statements are compiled but not run, because a valid one may not end.
import NIOCore

@testable import SQLCore
@testable import Wire

/// Reads the input as a statement, and as the condition and the projection of a filter.
func fuzzSQL(_ bytes: UnsafeRawBufferPointer) {
  let sql = String(decoding: bytes, as: UTF8.self)
  checkTokens(of: sql)
  let text = SQLText(sql, in: .statement)
  let (tokens, tree) = (text.tokens, try? SyntaxTree(text))
  let height = tree.map { checkedHeight(of: $0.root, within: 0...tokens.count - 1) }
  check(height ?? 0 <= SyntaxParser.heightMax, "the height limit bounds recursion over the tree")
  func checkPosition(of error: SQLError) {
    check((0...sql.unicodeScalars.count).contains(error.position ?? 0), "an error is in the text")
  }
  do {
    let request = SQLStatement(text: sql, parameters: nil, format: .object, rowsMax: nil)
    let run = try StatementRun(request, host: EmptyStreams(), timeLimit: .seconds(2))
    defer { withExtendedLifetime(run) {} }
    let notes = try run.compile().connection.checks.notes
    // Rewriting nests expressions further, so a tall one can exceed the stack of SQLite's parser.
    if let tree, let height, height + tree.queries.count <= 8 {
      check(!notes.contains(StatementRewriter.uncheckedNote), "a rewritten statement is valid")
    }
  } catch {
    checkPosition(of: error)
  }
  _ = EqualityFinder.equalities(in: sql)
  for case let filter? in [
    FilterSpec(pinned: nil, condition: sql, projection: nil),
    FilterSpec(pinned: nil, condition: nil, projection: sql),
  ] {
    do { _ = try CompiledFilter(filter) } catch { checkPosition(of: error) }
  }
}

private func checkTokens(of sql: String) {
  let bytes = Array(sql.utf8)
  let tokens = SQLToken.all(in: bytes)
  var (spaced, end) = ([UInt8](), 0)
  for token in tokens {
    check(!token.range.isEmpty && token.range.lowerBound >= end, "tokens do not overlap")
    spaced += " /**/".utf8
    spaced += bytes[token.range]
    end = token.range.upperBound
  }
  check(
    SQLToken.all(in: spaced).elementsEqual(tokens) { $0.kind == $1.kind && $0.text == $1.text },
    "comments between tokens change nothing")
  check(SQLToken.all(in: Array(sql.sqlQuoted.utf8)).map(\.text) == [sql], "a name round-trips")
}

/// Checks that each node lies within its parent, and returns the number of nested expressions, across subqueries.
private func checkedHeight(of query: Query, within parent: ClosedRange<Int>) -> Int {
  check(query.range.clamped(to: parent) == query.range, "a query lies within its parent")
  var subqueries = query.commonTables.values.map(\.query)
  for case .subquery(let subquery) in query.selects.flatMap(\.sources).map(\.kind) {
    subqueries.append(subquery)
  }
  var height = subqueries.map { checkedHeight(of: $0, within: query.range) }.max() ?? 0
  let order = query.selects.count > 1 ? query.order.map(\.expression) : []
  let roots = query.selects.flatMap(\.expressions) + query.limits + order
  var pending = roots.map { ($0, query.range, 1) }
  while let (node, parent, depth) = pending.popLast() {
    check(node.range.clamped(to: parent) == node.range, "an expression lies within its parent")
    check(node.range.contains(node.token), "an expression contains its token")
    let below = node.query.map { checkedHeight(of: $0, within: node.range) } ?? 0
    height = max(height, depth + below)
    pending += node.parts.map { ($0, node.range, depth + 1) }
  }
  return height
}

/// Every stream exists and is empty. The stream `t` has declared columns, which enable more rewriting rules.
private final class EmptyStreams: StatementHost {
  func open(stream: String) -> DeclaredTable {
    let columns = [
      DeclaredColumn(name: "a", scale: 2), DeclaredColumn(name: "b", ignoresCase: true),
    ]
    return DeclaredTable(name: stream, columns: stream == "t" ? columns : [])
  }

  func next(_ scan: TableScan) -> ScanBatch? { nil }
  func close(_ scan: TableScan) {}
  func columns(_ names: [String]) {}
  func earlyWarnings(_ warnings: [String]) {}
  func rows(_ encoded: ByteBuffer, count: Int) {}
}
