// Handles the routes that list a subscription's consumers, in-flight messages and dead letters.
import Engine
import NIOCore
import Wire

enum DeliveryListHandlers {
  /// `GET /v1/subscriptions/{subscription}/consumers`.
  static func consumers(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request)
    let reply = replier(request, page) { (item: ConsumerInfo, buffer: inout ByteBuffer) in
      SubscriptionStatusDocument.write(item, into: &buffer)
    }
    request.engine.consumers(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// `GET /v1/subscriptions/{subscription}/in_flight`.
  static func inFlight(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request, tokenParts: 2)
    let salt = subscription.incarnation
    let reply = replier(request, page) { (item: MessageInFlight, buffer: inout ByteBuffer) in
      SubscriptionStatusDocument.write(item, salt: salt, into: &buffer)
    }
    request.engine.inFlight(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// `GET /v1/subscriptions/{subscription}/dead_letters`.
  static func deadLetters(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request)
    let reply = replier(request, page) { (item: DeadLetter, buffer: inout ByteBuffer) in
      SubscriptionStatusDocument.write(item, into: &buffer)
    }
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
    _ writeItem: @escaping @Sendable (Item, inout ByteBuffer) -> Void
  ) -> @Sendable (Result<ListPage<Item, String>, SubscriptionError>) -> Void {
    let confined = request.confined
    return { result in
      let request = confined.value
      switch result {
      case .success(let list):
        request.respondJSON(
          headers: [("cache-control", "no-store")], bytesHint: 192 * list.items.count + 64
        ) { page.write(list.items, next: list.next, into: &$0, writeItem) }
      case .failure(let error): request.fail(Problem(error))
      }
    }
  }
}
