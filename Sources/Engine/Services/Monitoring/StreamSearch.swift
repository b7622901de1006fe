// Finds one page of streams by name and sort order, with a total and optionally with statistics.
import EngineCore
import Wire

package struct StreamSearch: Sendable {
  package enum Order: Sendable {
    /// Continues after a name, so that streams that are created meanwhile do not shift the pages.
    case name(after: String?)
    /// Continues after a number of rows, because rates change too quickly to mark a position.
    case column(StreamColumn, skipping: Int)
  }

  package struct Page: Sendable {
    /// A row has statistics if they were requested.
    package var rows: [(stream: Stream, stats: StreamStats?)] = []
    /// The number of matching streams on all pages.
    package var total = 0
    package var hasMore = false
    package var missing: MissingNodes = [:]
  }

  package var prefix = ""
  /// Text that the name must contain, ignoring case.
  package var text = ""
  package var order = Order.name(after: nil)
  package var isDescending = false
  package var includesStats = false
  private let scopes: Scopes
  private let limit: Int

  package init(scopes: Scopes, limit: Int) {
    self.scopes = scopes
    self.limit = limit
  }

  /// Replies on `executor`. The streams are scanned on a background thread.
  package func run(
    in engine: Engine, on executor: any Executor, reply: @escaping @Sendable (Page) -> Void
  ) {
    @Sendable func select(_ poll: NodePoll<StreamRanking.Values>) {
      engine.settings.background {
        var page = self.select(in: engine, others: poll.answers.map(\.answer))
        page.missing = poll.missing
        guard includesStats else { return executor.execute { [page] in reply(page) } }
        engine.stats(of: page.rows.map(\.stream), on: executor) { [page] stats, missing in
          reply(adding(stats, missing, to: page))
        }
      }
    }
    guard case .column(let column, _) = order else { return select(NodePoll()) }
    StreamRanking(engine: engine, column: column).pollOtherNodes(on: executor, reply: select)
  }

  private func select(in engine: Engine, others: [StreamRanking.Values]) -> Page {
    let index = engine.streamIndex.current(in: engine)
    let matches = index.matches(scopes, prefix: prefix, containing: text)
    let following: [Int]
    switch order {
    case .name(let after) where isDescending:
      let end = after.map { after in matches.partitionPoint { index.streams[$0].name < after } }
      following = matches[..<(end ?? matches.count)].suffix(limit + 1).reversed()
    case .name(let after):
      let start = after.map { after in matches.partitionPoint { index.streams[$0].name <= after } }
      following = Array(matches[(start ?? 0)...].prefix(limit + 1))
    case .column(let column, let skipped):
      let skipped = min(skipped, matches.count)
      let ranked = StreamRanking(engine: engine, column: column)
        .first(
          skipped + limit + 1, of: matches, in: index, descending: isDescending, others: others)
      following = Array(ranked.dropFirst(skipped))
    }
    return Page(
      rows: following.prefix(limit).map { (index.streams[$0], nil) }, total: matches.count,
      hasMore: following.count > limit)
  }

  private func adding(_ stats: [StreamStats], _ missing: MissingNodes, to page: Page) -> Page {
    var page = page
    var rows = zip(page.rows, stats).map { (stream: $0.stream, stats: $1) }
    // The statistics are newer than the values that selected the page.
    if case .column(let column, _) = order {
      let sign = isDescending ? -1 : 1
      rows.sort {
        (sign * column.value(in: $0.stats), $0.stream.name)
          < (sign * column.value(in: $1.stats), $1.stream.name)
      }
    }
    page.rows = rows.map { ($0.stream, $0.stats) }
    page.missing.merge(missing) { $1 }
    return page
  }
}
