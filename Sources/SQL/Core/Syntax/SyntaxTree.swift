// A parsed statement, with lists of its parts in the order of the text.
import Wire

/// The nodes do not retain the tree that they refer to.
package struct SyntaxTree {
  let text: SQLText
  package let root: Query
  /// Each query follows those that it contains.
  let queries: [Query]
  package let selects: [Select]
  /// All expressions at any depth, in the order of their `token`.
  let expressions: [Expression]
  let columns: [Expression]
  let sources: [Source]
  /// The lowercase names of the common table expressions.
  let commonTableNames: Set<String>

  var tokens: [SQLToken] { text.tokens }

  /// - Parameter isUnbound: Whether the text is as a user wrote it, and so can have PostgreSQL's forms.
  package init(_ text: SQLText, isUnbound: Bool = false) throws(SQLError) {
    let parser = SyntaxParser(text.tokens, isUnbound: isUnbound)
    do {
      root = try parser.statement()
    } catch {
      throw error.isTooDeep
        ? text.error(SQLText.nestedTooDeeply, at: parser.position)
        : text.syntaxError(at: parser.position)
    }
    self.text = text
    (queries, selects) = (parser.queries, parser.queries.flatMap(\.selects))
    expressions = parser.nodes.ordered { $0.token < $1.token }
    columns = expressions.filter { $0.kind == .column }
    sources = selects.flatMap(\.sources).ordered { $0.nameToken < $1.nameToken }
    commonTableNames = Set(queries.flatMap(\.commonTables.keys))
  }

  /// The name of a source as it is written.
  func name(of source: Source) -> String { tokens[source.nameToken].text }

  func isStream(_ source: Source) -> Bool {
    source.isNamed && !commonTableNames.contains(name(of: source).asciiLowercased)
  }

  /// Whether a `*` stands for the fields of a stream, other than in `EXISTS`.
  var selectsStreamStar: Bool {
    selects.contains { $0.hasStar && !$0.isExistenceTest && $0.sources.contains(where: isStream) }
  }

  /// The names that result columns are given.
  var aliasTokens: [Int] { selects.flatMap(\.aliasTokens).filter { tokens[$0].isName } }

  /// The names of columns in expressions, in `USING` and in the column lists of subqueries.
  var columnTokens: [Int] {
    let lists = queries.flatMap { $0.commonTables.values.flatMap(\.columns) }
    return
      (columns.map(\.token) + lists + sources.flatMap { $0.joinColumnTokens + $0.columnTokens })
      .ordered()
  }
}

extension Select {
  var aliasTokens: [Int] { results.compactMap { $0.expression == nil ? nil : $0.nameToken } }
}
