// Determines from the members' announced keys whether a key change would disconnect any of them.
import CLI
import Membership
import Wire

struct KeyCheck {
  /// The members that are alive or suspected.
  let members: [(id: String, keys: [KeyID])]

  init(_ members: [Member]) {
    self.members = members.map { ($0.id.text, $0.profile.keys) }.sorted { $0.0 < $1.0 }
  }

  init(members: [(id: String, keys: [KeyID])]) { self.members = members }

  /// Returns why `key` cannot become the primary key, or nil if every member has it.
  func problem(using key: KeyID) -> String? {
    let without = members.filter { !$0.keys.contains(key) }.map(\.id)
    guard !without.isEmpty else { return nil }
    return
      "key \(key) is not installed on \(Self.list(without)), so messages encrypted with it could "
      + "not be decrypted there"
  }

  /// Returns why `key` cannot be removed, or nil if no member encrypts with it.
  func problem(removing key: KeyID) -> String? {
    let users = members.filter { $0.keys.first == key }.map(\.id)
    guard !users.isEmpty else { return nil }
    return
      "key \(key) is still in use on \(Self.list(users)), so messages from there would be rejected"
  }

  /// Returns the problems that changing the local keys would cause.
  func problems(from old: [KeyID], to new: [KeyID]) -> [String] {
    var problems: [String] = []
    if let first = new.first, first != old.first, let problem = problem(using: first) {
      problems.append(problem)
    }
    for key in old where !new.contains(key) {
      if let problem = problem(removing: key) { problems.append(problem) }
    }
    return problems
  }

  /// Formats a list such as "n1, n2 and 3 others".
  static func list(_ names: [String]) -> String {
    let shown = names.prefix(5).joined(separator: ", ")
    return names.count > 5 ? "\(shown) and \(names.count - 5) others" : shown
  }
}

extension KeyCheck {
  /// Returns the keys of all alive or suspected members, according to the member at `address`.
  static func query(at address: ListenAddress) throws(MemberClient.Failure) -> KeyCheck {
    guard (try? address.resolved()) != nil else {
      throw .init("cannot resolve host \(address.host)")
    }
    let foreign = MemberClient.Failure("the response from \(address) is not from a Millrace member")
    guard let members = try MemberClient.members(at: "\(address)")?["members"]?.asArray
    else { throw foreign }
    var known: [(id: String, keys: [KeyID])] = []
    for member in members {
      guard let id = member["id"]?.asString, let status = member["status"]?.asString,
        let keys = member["keys"]?.asArray
      else { throw foreign }
      guard ["alive", "suspect"].contains(status) else { continue }
      known.append((id, keys.compactMap { $0.asString.flatMap { KeyID(hexadecimal: $0) } }))
    }
    return KeyCheck(members: known)
  }
}

extension KeyID {
  /// Parses the eight hexadecimal digits that `list` prints.
  init?(hexadecimal text: String) {
    guard text.utf8.count == 8, !text.hasPrefix("+"), let value = UInt32(text, radix: 16)
    else { return nil }
    self.init(value)
  }
}
