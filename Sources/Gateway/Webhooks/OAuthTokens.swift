// Requests and caches the access token of one webhook with the OAuth 2 client credentials grant (RFC 6749 §4.4).
import Engine
import HTTPTransport
import NIOCore
import Wire

/// Confined to the executor of the webhook's runner. Tokens are kept only in memory.
///
/// Invariant: a token request is in flight exactly while `waiting` is not empty.
final class OAuthTokens {
  typealias Reply = (Result<String, OutboundFailure>) -> Void

  private let client: OAuthClient
  private let tls: WebhookTLS?
  private let services: WebhookServices
  private let executor: any Executor
  private var cached: (token: String, renewAt: Duration)?
  private var waiting: [Reply] = []
  private var failures = 0

  /// The lifetime of a token whose response does not state one.
  private static let lifetimeDefault = Duration.seconds(3600)
  private static let lifetimeSecondsMax = 86_400.0
  /// A token is renewed when a tenth of its lifetime is left, but at most this long before it expires.
  private static let marginMax = Duration.seconds(60)
  private static let tokenBytesMax = 16 << 10
  private static let backoff = Backoff(from: .seconds(1), upTo: .seconds(60))
  /// The error codes of RFC 6749 §5.2 and common extensions. Other text of a response may repeat the secret.
  private static let errorCodes: Set = [
    "invalid_request", "invalid_client", "invalid_grant", "unauthorized_client",
    "unsupported_grant_type", "invalid_scope", "invalid_target", "access_denied",
  ]

  init(
    _ client: OAuthClient, tls: WebhookTLS?, _ services: WebhookServices, on executor: any Executor
  ) {
    self.client = client
    self.tls = tls
    self.services = services
    self.executor = executor
  }

  /// The cached token, unless it is due for renewal.
  var current: String? {
    cached.flatMap { services.clock.monotonic < $0.renewAt ? $0.token : nil }
  }

  /// Forgets a token that the endpoint has rejected, unless it has been replaced already.
  func discard(_ token: String) {
    if cached?.token == token { cached = nil }
  }

  /// Replies later with a new token. Concurrent callers share one request.
  func fetch(timeout: Duration, _ reply: @escaping Reply) {
    waiting.append(reply)
    guard waiting.count == 1 else { return }
    let tokens = Confined(self, to: executor)
    let startedAt = services.clock.monotonic
    do throws(OutboundURLError) {
      services.client.send(try request(timeout: timeout), on: executor) {
        tokens.value.finish($0, startedAt: startedAt)
      }
    } catch {
      let failure = OutboundFailure(reason: .resolve, text: error.reason, latency: .zero)
      executor.execute { tokens.value.finish(.failure(failure), startedAt: startedAt) }
    }
  }

  private func request(timeout: Duration) throws(OutboundURLError) -> OutboundRequest {
    var headers = OutboundHeaders()
    headers.add("content-type", "application/x-www-form-urlencoded")
    headers.add("accept", "application/json")
    var form = [
      ("grant_type", "client_credentials"), ("scope", client.scope), ("audience", client.audience),
    ]
    switch client.style {
    case .basic:
      headers.add(
        "authorization",
        WebhookSender.basic(Self.formEncoded(client.id), Self.formEncoded(client.secret)))
    case .body: form += [("client_id", client.id), ("client_secret", client.secret)]
    }
    let pairs = form.compactMap { name, value in value.map { "\(name)=\(Self.formEncoded($0))" } }
    var request = OutboundRequest(
      to: try OutboundTarget(url: client.tokenURL), headers: headers,
      body: ByteBuffer(string: pairs.joined(separator: "&")), timeout: timeout)
    request.tls = tls
    return request
  }

  private static func formEncoded(_ text: String) -> String {
    text.utf8.map { byte in
      let character = Character(Unicode.Scalar(byte))
      if byte < 128, character.isLetter || character.isNumber || "-._~".contains(character) {
        return String(character)
      }
      return (byte < 16 ? "%0" : "%") + String(byte, radix: 16, uppercase: true)
    }.joined()
  }

  private func finish(_ response: Result<OutboundAnswer, OutboundFailure>, startedAt: Duration) {
    let result: Result<String, OutboundFailure>
    do throws(OutboundFailure) {
      let (token, lifetime) = try Self.token(in: response.get())
      cached = (token, startedAt + lifetime - min(lifetime / 10, Self.marginMax))
      failures = 0
      result = .success(token)
    } catch {
      failures += 1
      let requested = (try? response.get())?.retryAfter.flatMap {
        RetryAfter.parse($0, now: services.clock.now)
      }
      var failure = error
      failure.text = "could not get an OAuth token: \(error.text)"
      failure.outagePause = max(Self.backoff.delay(afterFailures: failures), requested ?? .zero)
      result = .failure(failure)
    }
    services.totals.countTokenRequest(succeeded: failures == 0)
    let replies = waiting
    waiting = []
    for reply in replies { reply(result) }
  }

  private static func token(
    in answer: OutboundAnswer
  ) throws(OutboundFailure) -> (token: String, lifetime: Duration) {
    func failure(_ text: String) -> OutboundFailure {
      OutboundFailure(
        reason: .badAnswer, text: "the token endpoint returned \(text)", latency: answer.latency)
    }
    let document = try? JSONValue.parse(answer.body)
    guard (200...299).contains(answer.status) else {
      let code = document?["error"]?.asString.flatMap { errorCodes.contains($0) ? " (\($0))" : nil }
      let hint = [400, 401, 403].contains(answer.status) ? "; check delivery.auth" : ""
      throw failure("\(answer.status)\(code ?? "")\(hint)")
    }
    guard let token = document?["access_token"]?.asString,
      (1...tokenBytesMax).contains(token.utf8.count),
      token.utf8.allSatisfy({ (0x20...0x7e).contains($0) })
    else { throw failure("no JSON object with a valid access_token") }
    guard
      ["bearer", "bearertoken"].contains(
        document?["token_type"]?.asString?.lowercased() ?? "bearer")
    else {
      throw failure("a token_type other than Bearer")
    }
    // Some providers send the number as a string.
    let stated = document?["expires_in"]
    guard let seconds = stated?.asReal ?? stated?.asString.flatMap({ Double($0) }), seconds >= 0
    else { return (token, lifetimeDefault) }
    return (token, .seconds(min(seconds, lifetimeSecondsMax)))
  }
}
