// Connects the receiver of webhooks, which is optimized, to the parser of its settings, which is not.

extension Inbox {
  /// - Throws: If the stored settings cannot be read.
  func verifier() throws(Problem) -> SenderVerifier { try verifier(compiledBy: compile) }
}

extension SenderVerifier {
  convenience init(_ spec: InboxSpec) throws(Problem) {
    let settings = try InboxSettings(spec.settings)
    let keys = try spec.secrets.map { secret throws(Problem) in
      InboxKey(
        try InboxSecrets.key(of: secret.text, settings), text: secret.text,
        expiresAt: secret.expiresAt)
    }
    self.init(settings, keys: keys)
  }
}

private func compile(_ spec: InboxSpec) throws(Problem) -> SenderVerifier {
  try SenderVerifier(spec)
}

extension InboxReceiver {
  static func receive(_ request: Request) throws(Problem) {
    try InboxReceiver(request, compile).receive()
  }

  static func probe(_ request: Request) throws(Problem) {
    try InboxReceiver(request, compile).probe()
  }

  static func admit(
    _ head: RequestHead, to name: String, contentLength: Int?, origin: () -> RequestOrigin,
    _ gateway: Gateway
  ) throws(Problem) {
    try admit(head, to: name, contentLength: contentLength, origin: origin, gateway, compile)
  }
}
