// Handles the routes that list a subscription's consumers, in-flight messages and dead letters.
import NIOCore
import Wire

enum DeliveryListHandlers {
  /// `GET /v1/subscriptions/{subscription}/consumers`.
  nonisolated(nonsending) static func consumers(_ request: Request) async throws(Problem) {
    let (subscription, page) = try parts(request)
    let list = try await request.call {
      request.engine.consumers(
        of: subscription, after: page.after, limit: page.size, on: request.executor, reply: $0)
    }
    request.respond(page, list.items, next: list.next) { SubscriptionStatusDocument.consumer($0) }
  }

  /// `GET /v1/subscriptions/{subscription}/in_flight`.
  nonisolated(nonsending) static func inFlight(_ request: Request) async throws(Problem) {
    let (subscription, page) = try parts(request, tokenParts: 2)
    let salt = subscription.incarnation
    let list = try await request.call {
      request.engine.inFlight(
        of: subscription, after: page.after, limit: page.size, on: request.executor, reply: $0)
    }
    request.respond(page, list.items, next: list.next) {
      SubscriptionStatusDocument.message($0, salt: salt)
    }
  }

  /// `GET /v1/subscriptions/{subscription}/dead_letters`.
  nonisolated(nonsending) static func deadLetters(_ request: Request) async throws(Problem) {
    let (subscription, page) = try parts(request)
    let list = try await request.call {
      request.engine.deadLetters(
        of: subscription, after: page.after, limit: page.size, on: request.executor, reply: $0)
    }
    if request.isCustomer(of: subscription) {
      return request.respond(page, list.items.filter { !$0.isFilterError }, next: list.next) {
        var document = $0.document
        document["place"] = .some(.null)
        return document
      }
    }
    // Consumers and filters supply reasons, which can quote records.
    let isHidden =
      (subscription.spec.webhook == nil || subscription.spec.filter != nil)
      && !subscription.mayBeQuoted(to: request.access.scopes)
    request.respond(page, list.items, next: list.next) { deadLetter in
      var document = deadLetter.document
      if isHidden { document["reason"] = .string(HealthProblem.hiddenDetail) }
      return document
    }
  }

  /// - Parameter tokenParts: The number of colon-separated integers in the list's page tokens.
  static func parts(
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
}
