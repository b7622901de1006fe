// Reads the rows that a request selects, in key order and one bounded step at a time.
import GatewayCore
import NIOCore
import QueryRuntime
import Wire

/// Each step reads the view's latest commit. Must be used only on the request's event loop.
final class RowScan {
  struct Step {
    /// Its rows are the matches, as `select` shows them.
    var found: ViewRows
    /// The bound after which the next step starts, or nil at the end. It can be the key of a row that does not match.
    var next: ByteBuffer?
  }

  typealias Reply = (Result<Step, Problem>) -> Void

  private static let bytesMax = 256 << 10
  private static let rowsMax = 5000
  /// A read has no upper bound on its keys. Filtered reads therefore start small and double, so that they read few rows
  /// beyond their range or their page.
  private static let rowsMin = 32

  private let reader: ViewReader
  private let filter: RowFilter?
  /// Applies to every step, because a reset between two steps empties the view.
  private let fresh: Bool
  private let meter: MeteredExchange?
  /// Nil if the scan reads all keys.
  private var ranges: [RowKeyRange]?
  private var nextRowsMax: Int
  private var fields = FieldObservations()
  private var failures: [RowFilter.Failure] = []
  private var ticketWarnings: [String] = []

  /// - Parameter keys: The only keys to read, or nil for all.
  init(
    _ reader: ViewReader, keys: [ByteBuffer]?, filter: RowFilter?, fresh: Bool,
    meter: MeteredExchange?
  ) {
    self.fresh = fresh
    self.reader = reader
    self.filter = filter
    self.meter = meter
    ranges = keys?.ordered { $0.precedes($1) }.map { .key($0) }
    nextRowsMax = filter == nil ? Self.rowsMax : Self.rowsMin
  }

  func read(after: ByteBuffer?, reply: @escaping Reply) {
    guard let filter else { return readRange(after: after, reply: reply) }
    filter.prepare { [self] problem in
      if let problem { return reply(.failure(problem)) }
      narrow(to: filter.equalities) { [self] in
        readRange(after: after) { [self] result in
          switch result {
          case .failure(let problem): reply(.failure(filter.redacting(problem)))
          case .success(let step): apply(filter, to: step, reply: reply)
          }
        }
      }
    }
  }

  /// Returns the filter's warnings. They do not depend on where steps end, which hidden rows determine.
  /// - Parameter last: The last key that the response covers, or nil if it reaches the end of the scan. Only then is it
  ///   known which fields never occur.
  func takeWarnings(upTo last: ByteBuffer? = nil) -> [String] {
    let covered = failures.filter { last?.precedes($0.key) != true }
    let warnings = ticketWarnings + covered.map(\.warning) + (last == nil ? fields.warnings : [])
    return filter?.takeUnsent(warnings) ?? []
  }

  /// Runs before each step until it succeeds, because the key columns are unknown while a view is loading.
  private func narrow(to equalities: FilterEqualities, then proceed: @escaping () -> Void) {
    guard ranges == nil, !equalities.isEmpty else { return proceed() }
    reader.findColumns { [self] keyColumns, columns in
      ranges = RowKeyRange.ranges(for: equalities, columns: keyColumns)
      ticketWarnings = filter?.ticketWarnings(forViewWith: columns) ?? []
      proceed()
    }
  }

  private func readRange(after: ByteBuffer?, reply: @escaping Reply) {
    let remaining = (ranges ?? [.all]).drop { range in
      guard let after, let end = range.end else { return false }
      return !after.precedes(end)
    }
    let selection: RowsRequest.Selection
    switch remaining.first {
    case .all?: selection = .page(after: after, rowsMax: nextRowsMax, bytesMax: Self.bytesMax)
    case .key(let key)?: selection = .key(key)
    case .prefix(let prefix)?:
      let start = after.map { $0.precedes(prefix) ? prefix : $0 } ?? prefix
      selection = .page(after: start, rowsMax: nextRowsMax, bytesMax: Self.bytesMax)
    // No row can match, but the response still needs the view's state and offsets.
    case nil: selection = .key(ByteBuffer())
    }
    reader.read(RowsRequest(selection), fresh: fresh) { [self] result in
      reply(result.map { step(with: $0, in: remaining) })
    }
  }

  private func step(with page: ViewRows, in remaining: ArraySlice<RowKeyRange>) -> Step {
    var step = Step(found: page)
    if let end = remaining.first?.end {
      step.found.rows.removeAll { row in row.key.map { end.precedes($0) } ?? true }
    }
    if remaining.isEmpty { step.found.rows = [] }
    if page.hasMore, step.found.rows.count == page.rows.count {
      step.next = page.rows.last?.key
      nextRowsMax = min(2 * nextRowsMax, Self.rowsMax)
    } else if remaining.count > 1 {
      step.next = remaining.first?.end
    }
    return step
  }

  private func apply(_ filter: RowFilter, to unfiltered: Step, reply: @escaping Reply) {
    let rows = unfiltered.found.rows
    // A ticket's holder could measure the size of hidden rows by the token's rate limit.
    if !filter.isPinned { meter?.countScanned(rows.reduce(0) { $0 + $1.value.readableBytes }) }
    filter.evaluate(rows, observesFields: true) { [self] result in
      reply(
        result.map { outcome in
          var step = unfiltered
          step.found.rows = zip(rows, outcome.values).compactMap { row, value in
            value.map { OutputRecord(key: row.key, value: $0) }
          }
          fields.merge(outcome.fields)
          failures += outcome.failures.prefix(RowFilter.warningsMax + 1 - failures.count)
          return step
        })
    }
  }
}
