// Sends the requests of one webhook with its credentials.
import Engine
import HTTPTransport
import Wire

/// Confined to the executor of the webhook's runner, which replaces it when the credentials change.
final class WebhookSender {
  let credentials: WebhookCredentials
  private var secrets: [String] = []
  private let client: OutboundClient
  private let executor: any Executor
  private let tokens: OAuthTokens?

  init(_ credentials: WebhookCredentials, _ services: WebhookServices, on executor: any Executor) {
    self.credentials = credentials
    self.executor = executor
    client = services.client
    if case .oauth2(let oauth) = credentials.auth {
      tokens = OAuthTokens(oauth, tls: credentials.tls, services, on: executor)
    } else {
      tokens = nil
    }
  }

  /// Masks the values of the configured headers, and the password, in later responses.
  func mask(headers: [String: String]) {
    secrets = headers.values.ordered { $0.count > $1.count }
    if case .basic(_, let password) = credentials.auth { secrets.append(password) }
  }

  /// Returns the `Authorization` header of RFC 7617.
  static func basic(_ username: String, _ password: String) -> String {
    "Basic " + Array("\(username):\(password)".utf8).withUnsafeBytes { Base64.encode($0) }
  }

  /// Calls `reply` once, later, on the executor. If the endpoint rejects a cached token with 401, the request is
  /// repeated once with a new token.
  func send(_ request: OutboundRequest, reply: @escaping OutboundClient.Reply) {
    guard let tokens else {
      guard case .basic(let username, let password) = credentials.auth else {
        return post(request, authorization: nil, reply)
      }
      return post(request, authorization: Self.basic(username, password), reply)
    }
    guard let token = tokens.current else { return sendWithNewToken(request, tokens, reply) }
    let state = Confined((sender: self, tokens: tokens), to: executor)
    post(request, authorization: "Bearer \(token)") { result in
      guard case .success(let answer) = result, answer.status == 401 else { return reply(result) }
      let (sender, tokens) = state.value
      tokens.discard(token)
      guard let renewed = tokens.current else {
        return sender.sendWithNewToken(request, tokens, reply)
      }
      sender.post(request, authorization: "Bearer \(renewed)", reply)
    }
  }

  private func sendWithNewToken(
    _ request: OutboundRequest, _ tokens: OAuthTokens, _ reply: @escaping OutboundClient.Reply
  ) {
    tokens.fetch(timeout: request.timeout) { [self] in
      switch $0 {
      case .success(let token): post(request, authorization: "Bearer \(token)", reply)
      case .failure(let failure): reply(.failure(failure))
      }
    }
  }

  private func post(
    _ request: OutboundRequest, authorization: String?, _ reply: @escaping OutboundClient.Reply
  ) {
    var request = request
    request.tls = credentials.tls
    if let authorization { request.headers.add("authorization", authorization) }
    let mask = ResponseMask(
      url: credentials.isURLSecret ? request.target.url : nil, secrets: secrets,
      authorization: authorization)
    client.send(request, on: executor) { reply($0.map(mask.apply)) }
  }
}
