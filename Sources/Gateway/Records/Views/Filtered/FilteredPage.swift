// Collects one page of the rows that match a filter.
import GatewayCore
import NIOCore
import QueryRuntime
import Wire

/// The scan continues until it has found one match more than fits. The next page token is therefore the key of a row
/// in the response, and neither it nor the number of pages depends on the rows that do not match.
///
/// Must be used only on the request's event loop.
final class FilteredPage {
  /// Receives the page, whose `next` is the key for the next page token.
  typealias Reply = (_ page: RowScan.Step, _ warnings: [String]) -> Void

  /// After this long, the page ends with the matches that it has.
  private static let timeMax = Duration.seconds(20)

  private let request: Request
  private let scan: RowScan
  private let isPinned: Bool
  private let rowsMax: Int
  private let bytesMax: Int
  private let reply: Reply
  private var rows: [OutputRecord] = []
  private var bytes = 0
  private var hasStoppedUpstream = false
  private var isClosed = false

  init(
    _ request: Request, _ reader: ViewReader, _ filter: RowFilter, fresh: Bool, rowsMax: Int,
    bytesMax: Int, reply: @escaping Reply
  ) {
    self.request = request
    scan = RowScan(reader, keys: nil, filter: filter, fresh: fresh, meter: request.metered)
    isPinned = filter.isPinned
    self.rowsMax = rowsMax
    self.bytesMax = bytesMax
    self.reply = reply
  }

  func start(after: ByteBuffer?) {
    request.exchange.onClose = { [self] in close() }
    read(after: after)
  }

  private func read(after: ByteBuffer?) {
    scan.read(after: after) { [self] result in
      guard !isClosed else { return }
      switch result {
      case .failure(let problem): fail(problem)
      case .success(let step): add(step)
      }
    }
  }

  private func add(_ step: RowScan.Step) {
    hasStoppedUpstream = hasStoppedUpstream || step.found.hasStoppedUpstream
    for row in step.found.rows {
      bytes += row.value.readableBytes + (row.key?.readableBytes ?? 0)
      guard rows.isEmpty || (rows.count < rowsMax && bytes <= bytesMax) else {
        return finish(step.found, next: rows.last?.key)
      }
      rows.append(row)
    }
    guard let next = step.next else { return finish(step.found, next: nil) }
    if request.loop.isDraining { return fail(.stopping) }
    guard request.loop.gateway.clock.monotonic - request.arrivalTime > Self.timeMax else {
      return read(after: next)
    }
    // A page token holds text, which the end of a range is not.
    let isText = String(validating: next.readableBytesView, as: UTF8.self) != nil
    if let key = isText && !isPinned ? next : rows.last?.key {
      return finish(step.found, next: key)
    }
    fail(
      Problem(
        .deadlineExceeded,
        "No matching row was found within \(DurationText.format(Self.timeMax)). Use a live read, "
          + "or a condition that compares the view's first GROUP BY term with a value."))
  }

  private func finish(_ last: ViewRows, next: ByteBuffer?) {
    close()
    var found = last
    (found.rows, found.hasStoppedUpstream) = (rows, hasStoppedUpstream)
    reply(RowScan.Step(found: found, next: next), scan.takeWarnings(upTo: next))
  }

  private func fail(_ problem: Problem) {
    close()
    request.fail(problem)
  }

  private func close() {
    isClosed = true
    request.exchange.onClose = nil
  }
}
