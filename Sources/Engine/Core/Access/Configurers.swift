// The tokens that have decided where a webhook or destination sends its records.
import Wire

package struct Configurers: Sendable, Equatable {
  /// Nil stands for the creator alone.
  fileprivate var tokens: [String]?
  /// The token whose revocation has paused the resource, until a client resumes it.
  package fileprivate(set) var revoked: String?

  func write(into document: inout JSONObject) {
    if let tokens { document["configured_by"] = .texts(tokens) }
    if let revoked { document["revoked_token"] = .string(revoked) }
  }
}

extension Configurers {
  init(in reader: StoredFields) throws(CatalogLoadError) {
    tokens = try reader.optional("configured_by", \.asTexts)
    revoked = try reader.optional("revoked_token", \.asString)
  }
}

/// The settings of a resource that can send records to another system.
package protocol DeliverySpec {
  var createdBy: String? { get }
  var configurers: Configurers { get set }
  /// False for a pull subscription and a source.
  var sendsRecords: Bool { get }
  mutating func pause()
}

extension DeliverySpec {
  private static var configurersMax: Int { 32 }
  private var tokens: [String] { configurers.tokens ?? [createdBy].compactMap { $0 } }

  package func sendsRecords(for token: String) -> Bool { sendsRecords && tokens.contains(token) }

  /// Earlier tokens stay, because a later change can keep the receiver that they chose.
  package mutating func addConfigurer(_ token: String?) {
    guard let token, !tokens.contains(token) else { return }
    let all = tokens + [token]
    configurers.tokens = all.prefix(1) + all.dropFirst().suffix(Self.configurersMax - 1)
  }

  /// Call this when a client resumes the resource. After a revocation, that client is then responsible for it.
  package mutating func noteResumed(by token: String?) {
    guard configurers.revoked.take() != nil else { return }
    addConfigurer(token)
  }

  /// Pauses the resource if `token` has configured it, unless `successor` takes its place.
  package mutating func revoke(_ token: String, successor: String?) {
    guard sendsRecords(for: token) else { return }
    configurers.tokens = tokens.filter { $0 != token }
    guard successor == nil else { return addConfigurer(successor) }
    configurers.revoked = token
    pause()
  }
}

extension SubscriptionSpec: DeliverySpec {
  package var sendsRecords: Bool { webhook != nil }
  package mutating func pause() { state = .paused }
}

extension ConnectorSpec: DeliverySpec {
  package var sendsRecords: Bool { settings["sink"] != nil }
  package var isPaused: Bool { settings["paused"] == true }

  package mutating func pause() {
    var members = settings.asObject ?? [:]
    members["paused"] = true
    settings = .object(members)
  }
}
