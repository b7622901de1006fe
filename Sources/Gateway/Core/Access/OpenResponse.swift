// Ends long-running responses within a second after their token is revoked.
import NIOCore
import Wire

/// A live stream or a long poll.
package final class OpenResponse {
  fileprivate weak var request: Request?
  fileprivate weak var exchange: (any Exchange)?
  fileprivate let needed: Rights
  fileprivate let name: String?
  /// The permissions as of the last check.
  package fileprivate(set) var access: Access
  /// The format of a response that has started.
  enum Form { case events, other }
  var form: Form?
  /// Replaces the default error response, for a handler that has more to report.
  package var onEnd: ((Problem) -> Void)?
  /// Whether the output so far ends at an event boundary.
  var isBetweenEvents: () -> Bool = { true }

  init(_ request: Request, needed: Rights, name: String?) {
    self.request = request
    exchange = request.exchange
    self.needed = needed
    self.name = name
    access = request.access
  }

  fileprivate func end(_ problem: Problem, retry: Duration) {
    if let onEnd { return onEnd(problem) }
    guard let exchange, let leave = exchange.onClose else { return }
    exchange.removeCallbacks()
    let isWhole = isBetweenEvents()
    // The handler cleans up as if the client had disconnected.
    leave()
    switch form {
    case nil: request?.fail(problem)
    case .events where isWhole: exchange.finish(problem, retry: retry)
    default: exchange.abort()
    }
  }
}

final class OpenResponseWatcher {
  typealias Authorize = (Access) throws(Problem) -> Access
  private static let interval = Duration.milliseconds(400)
  private let executor: any Executor
  private var responses: [OpenResponse] = []
  private var isTicking = false

  init(on executor: any Executor) { self.executor = executor }

  func add(_ response: OpenResponse, authorize: @escaping Authorize) {
    responses.append(response)
    tick(authorize)
  }

  private func tick(_ authorize: @escaping Authorize) {
    if isTicking || responses.isEmpty { return }
    isTicking = true
    let held = Confined((self, authorize), to: executor)
    executor.schedule(after: Self.interval) {
      let (open, authorize) = held.value
      open.isTicking = false
      open.recheck(authorize)
      open.tick(authorize)
    }
  }

  private func recheck(_ authorize: Authorize) {
    responses.removeAll { $0.exchange?.onClose == nil }
    for response in responses {
      do throws(Problem) {
        let access = try authorize(response.access)
        if access === response.access { continue }
        guard
          response.name.map({ access.scopes.allow(response.needed, on: $0) })
            ?? access.scopes.allow(response.needed)
        else {
          throw Problem(.forbidden, "The token no longer has the scope that this request requires.")
        }
        response.access = access
      } catch {
        response.end(error, retry: .seconds(5))
      }
    }
  }
}
