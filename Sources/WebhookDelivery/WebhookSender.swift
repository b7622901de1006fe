// Sends the requests of one webhook with its credentials.
import Engine
import HTTPTransport
import NIOCore
import Wire

/// Confined to the executor of the webhook's runner, which replaces it when the credentials change.
final class WebhookSender {
  let credentials: WebhookCredentials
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
    guard credentials.isURLSecret else {
      client.send(request, on: executor, reply: reply)
      return
    }
    let url = request.target.url
    client.send(request, on: executor) { reply($0.map { Self.hiding(url, in: $0) }) }
  }

  /// Masks a secret URL in a response, because redirects and error pages often repeat it or its parts.
  private static func hiding(_ url: String, in answer: OutboundAnswer) -> OutboundAnswer {
    var answer = answer
    answer.location = nil
    guard answer.body.readableBytes > 0 else { return answer }
    let path: String = url.split(separator: "/", maxSplits: 2).dropFirst(2).joined()
    let parts = path.split { "/?&=".contains($0) }.filter { $0.count >= secretPartBytesMin }
    var body = Array(answer.body.readableBytesView)
    for secret in ["/" + path] + parts.map({ String($0) }) where secret != "/" {
      body.replace(Array(secret.utf8), with: Array(WebhookSpec.redacted.utf8))
    }
    answer.body = ByteBuffer(bytes: body)
    return answer
  }

  /// Shorter parts of a URL, such as `api` and `v1`, are too common to mask and too short to be a secret.
  private static let secretPartBytesMin = 10
}
