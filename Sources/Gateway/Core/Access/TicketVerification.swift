// Verifies tickets and sessions.
import NIOCore
import Wire

extension Gateway {
  /// The name by which other nodes call this one.
  package var ownName: String {
    attachedPeers?.clients.directory.node.text ?? configuration.nodeName
  }

  /// Verifies a ticket or session, and returns the token and key that it was issued for.
  func basis(
    of text: String, _ purpose: AccessSeal.Purpose, for path: String = ""
  ) -> (seal: AccessSeal, token: Token, key: TokenKey)? {
    guard let (seal, code) = AccessSeal.read(text), seal.purpose == purpose else { return nil }
    for token in tokens(behind: seal.token) {
      for key in token.spec.keys where seal.verify(code, key.sealing, for: path) {
        return (seal, token, key)
      }
    }
    return nil
  }
}

extension Access {
  package static let sessionCookie = "millrace_session"
}
