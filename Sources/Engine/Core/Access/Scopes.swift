// The permissions of a token. A scope such as `streams:read:orders.*` grants one action on matching names.
import Wire

/// A set of actions that scopes can grant.
package struct Rights: OptionSet, Hashable, Sendable {
  package let rawValue: UInt16
  package init(rawValue: UInt16) { self.rawValue = rawValue }

  package static let readStreams = Rights(rawValue: 1)
  package static let appendToStreams = Rights(rawValue: 2)
  package static let manageStreams = Rights(rawValue: 4)
  package static let consumeSubscriptions = Rights(rawValue: 8)
  package static let manageSubscriptions = Rights(rawValue: 16)
  package static let connectors = Rights(rawValue: 32)
  package static let cluster = Rights(rawValue: 64)
  package static let metrics = Rights(rawValue: 128)
  /// Grants every action, including token management.
  package static let admin = Rights(rawValue: 256)
  /// Runs ad-hoc SQL. The statement also needs the right to read each of its streams.
  package static let runSQL = Rights(rawValue: 512)
  /// Creates, controls and deletes continuous queries and views.
  package static let manageQueries = Rights(rawValue: 1 << 11)
  /// Creates a stream by appending to it.
  package static let createStreams = Rights(rawValue: 1 << 13)
  /// Lets the receiver of a webhook inspect and repair its deliveries, without access to the stream.
  package static let operateWebhooks = Rights(rawValue: 1 << 14)
  /// Erases the records of a key. `manageStreams` does not include it, so that existing tokens do not gain it.
  package static let eraseStreams = Rights(rawValue: 1 << 15)

  package static let any = Rights(rawValue: 1023).union([
    .manageQueries, .createStreams, .operateWebhooks, .eraseStreams,
  ])
  package static let anyOfStreams: Rights = [.readStreams, .appendToStreams, .manageStreams]
  package static let anyOfSubscriptions: Rights = [.consumeSubscriptions, .manageSubscriptions]

  /// Each right's name in a scope, and whether the scope must also have a name pattern.
  package static let words: [(right: Rights, word: String, isNamed: Bool)] = [
    (.readStreams, "streams:read", true), (.appendToStreams, "streams:append", true),
    (.createStreams, "streams:create", true), (.manageStreams, "streams:manage", true),
    (.eraseStreams, "streams:erase", true),
    (.consumeSubscriptions, "subscriptions:consume", true),
    (.manageSubscriptions, "subscriptions:manage", true),
    (.operateWebhooks, "webhooks:operate", true),
    (.manageQueries, "queries:manage", true),
    (.connectors, "connectors:admin", false), (.cluster, "cluster:admin", false),
    (.metrics, "metrics:read", false), (.runSQL, "sql:run", false), (.admin, "admin", false),
  ]

  /// The names of the rights in this set.
  package var words: [String] { Self.words.filter { contains($0.right) }.map(\.word) }
}

/// One action and the resource names that it applies to.
package struct Scope: Hashable, Sendable {
  /// Contains exactly one right.
  package let right: Rights
  /// An exact name, or a prefix followed by `*`. Nil for a right that does not apply to named resources.
  package let pattern: String?

  /// Parses a scope such as `streams:read:orders.*`. Returns nil for an unknown action or an invalid pattern.
  package init?(_ text: String) {
    for (right, word, isNamed) in Rights.words {
      guard isNamed else {
        guard text == word else { continue }
        (self.right, pattern) = (right, nil)
        return
      }
      guard text.hasPrefix(word + ":") else { continue }
      let pattern = text.dropFirst(word.count + 1)
      let beginning = pattern.hasSuffix("*") ? pattern.dropLast() : pattern
      guard
        pattern == "*" || ResourceName.isValid(String(beginning))
          || ResourceName.isSystemStream(String(pattern)) && Self.auditRights.contains(right)
      else { return nil }
      (self.right, self.pattern) = (right, String(pattern))
      return
    }
    return nil
  }

  /// The rights that can be granted on a system stream.
  static let auditRights: Rights = [.readStreams, .manageStreams]

  package var text: String { right.words[0] + (pattern.map { ":" + $0 } ?? "") }

  fileprivate func covers(_ name: String) -> Bool {
    guard let pattern else { return true }
    return pattern.utf8.last == UInt8(ascii: "*")
      ? name.utf8.starts(with: pattern.utf8.dropLast()) : name == pattern
  }
}

/// All permissions of a client.
package struct Scopes: Sendable, Equatable {
  package static let countMax = 64
  /// The limit on the combined length of the scopes, because nodes forward them in an HTTP header.
  package static let bytesMax = 8 << 10

  package let all: [Scope]
  /// The rights that are granted for all names.
  private let everywhere: Rights
  private let anywhere: Rights
  /// Whether all system streams are accessible. `unasked` lists only the scopes that nodes of every release can parse.
  private var coversSystemStreams = false

  package init(_ all: [Scope]) {
    self.all = all
    let isAdmin = all.contains { $0.right == .admin }
    everywhere =
      isAdmin
      ? Rights(rawValue: .max)
      : Rights(all.filter { $0.pattern == nil || $0.pattern == "*" }.map(\.right))
    anywhere = isAdmin ? everywhere : Rights(all.map(\.right))
  }

  package static let everything = Scopes([Scope("admin")].compactMap { $0 })
  /// The scopes of every client while authentication is disabled.
  package static let unasked = {
    let audit = Scope.auditRights.words.compactMap { Scope("\($0):\(ResourceName.auditStream)") }
    var scopes = Scopes(everything.all + audit)
    scopes.coversSystemStreams = true
    return scopes
  }()
  package static let nothing = Scopes([])

  /// Parses space-separated scopes. Returns nil if any of them is invalid.
  package init?(_ text: String) {
    let words = text.split(separator: " ")
    let scopes = words.compactMap { Scope(String($0)) }
    guard scopes.count == words.count else { return nil }
    self.init(scopes)
  }

  package var text: String { all.map(\.text).joined(separator: " ") }

  /// The subset of these permissions that reads streams.
  package var onlyReading: Scopes {
    let named = all.filter { $0.right == .readStreams }
    return Scopes(isAdmin ? [Scope("streams:read:*")].compactMap { $0 } + named : named)
  }

  package var isAdmin: Bool { everywhere.contains(.admin) }

  /// Whether one of `rights` is granted for at least one name.
  package func allow(_ rights: Rights) -> Bool { !anywhere.isDisjoint(with: rights) }

  /// Whether one of `rights` is granted for all names.
  package func allowAlways(_ rights: Rights) -> Bool { !everywhere.isDisjoint(with: rights) }

  /// Whether a scope names `right` itself for `name`. `admin` does not count.
  package func mention(_ right: Rights, on name: String) -> Bool {
    all.contains { $0.right == right && $0.covers(name) }
  }

  /// Whether one of `rights` is granted for `name`. A system stream requires a scope with its exact name; neither `*`
  /// nor `admin` covers it.
  package func allow(_ rights: Rights, on name: String) -> Bool {
    if ResourceName.isSystemStream(name) {
      if coversSystemStreams { return !rights.isDisjoint(with: Scope.auditRights) }
      return all.contains { rights.contains($0.right) && $0.pattern == name }
    }
    return allowAlways(rights) || all.contains { rights.contains($0.right) && $0.covers(name) }
  }
}
