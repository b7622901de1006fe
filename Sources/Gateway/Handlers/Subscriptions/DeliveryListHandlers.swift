// Handles the routes that list a subscription's consumers, in-flight messages and dead letters.
import Engine
import NIOCore
import Wire

enum DeliveryListHandlers {
  /// `GET /v1/subscriptions/{subscription}/consumers`.
  static func consumers(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request)
    let reply = replier(request, page) { SubscriptionStatusDocument.consumer($0) }
    request.engine.consumers(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// `GET /v1/subscriptions/{subscription}/in_flight`.
  static func inFlight(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request, tokenParts: 2)
    let salt = subscription.incarnation
    let reply = replier(request, page) { SubscriptionStatusDocument.message($0, salt: salt) }
    request.engine.inFlight(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// `GET /v1/subscriptions/{subscription}/dead_letters`.
  static func deadLetters(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request)
    let reply = replier(request, page) { SubscriptionStatusDocument.deadLetter($0) }
    request.engine.deadLetters(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// - Parameter tokenParts: The number of colon-separated integers in the list's page tokens.
  private static func parts(
    _ request: Request, tokenParts: Int = 1
  ) throws(Problem) -> (Subscription, Page) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    if let after = page.after {
      let numbers = after.split(separator: ":", omittingEmptySubsequences: false)
      guard numbers.count == tokenParts, numbers.allSatisfy({ UInt64(decimal: $0) != nil }) else {
        throw Page.invalidToken
      }
    }
    return (try request.subscription(), page)
  }

  private static func replier<Item: Sendable>(
    _ request: Request, _ page: Page,
    _ document: @escaping @Sendable (Item) -> JSONObject
  ) -> @Sendable (Result<ListPage<Item, String>, SubscriptionError>) -> Void {
    let confined = request.confined
    return { result in
      let request = confined.value
      switch result {
      case .success(let list):
        request.respond(page, list.items, next: list.next, document: document)
      case .failure(let error): request.fail(Problem(error))
      }
    }
  }
}
