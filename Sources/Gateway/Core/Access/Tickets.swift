// Browser credentials: tickets for EventSource, which cannot send headers, and the console's session cookie. Both are
// signed with a key derived from their token. Every node can therefore verify them, even after a restart, and revoking
// the token invalidates them.
import NIOCore
import Synchronization
import Wire

/// The signed contents of a ticket or session cookie.
package struct AccessSeal: Sendable {
  package enum Purpose: UInt8 {
    case ticket = 1
    case session = 2
    case endpointLink = 4
  }
  var purpose: Purpose
  var expiresAt: Timestamp
  /// A random value that identifies this seal.
  var nonce: [UInt8]
  /// The node that tracks whether the ticket has been used.
  var node: String
  var token: String
  /// The SQL condition that restricts every read with this ticket.
  package var condition: String?
  /// Whether the condition applies to the rows of a view or table, and not to records.
  package var pinsRows = false
  /// Whether the ticket is valid for any number of requests until it expires.
  package var isReusable = false

  /// Keeps the encoded seal within the size limit of a cookie.
  static let tokenBytesMax = 2560
  /// Keeps a URL with the ticket within the size limit of a request line.
  package static let conditionBytesMax = 2048
  private static let textBytesMax = 8192
  /// Replaces the purpose of a ticket that has a condition.
  private static let pinnedTicket: UInt8 = 3
  /// The same for a condition on rows.
  private static let pinnedRowsTicket: UInt8 = 5
  /// Is added to the purpose of a reusable ticket.
  private static let reusableBit: UInt8 = 0x80
  private static let nonceBytes = 16
  private static let codeBytes = 16

  package init(_ purpose: Purpose, until expiresAt: Timestamp, node: String, token: String) {
    self.purpose = purpose
    self.expiresAt = expiresAt
    nonce = SecretBytes.generate(count: Self.nonceBytes)
    self.node = node
    self.token = token
  }

  private func head() -> ByteBuffer {
    var head = ByteBuffer()
    let pinnedKind = pinsRows ? Self.pinnedRowsTicket : Self.pinnedTicket
    let kind = condition == nil ? purpose.rawValue : pinnedKind
    head.writeInteger(isReusable ? kind | Self.reusableBit : kind)
    head.writeInteger(expiresAt.milliseconds)
    head.writeBytes(nonce)
    head.writeInteger(UInt8(node.utf8.count))
    head.writeString(node)
    if let condition {
      precondition(purpose == .ticket, "only a ticket has a condition")
      head.writeInteger(UInt16(condition.utf8.count))
      head.writeString(condition)
    }
    head.writeString(token)
    return head
  }

  /// Computes the MAC. `path` is the only path for which the seal is valid, or empty for a session.
  private func code(_ key: HMACKey, _ path: String) -> [UInt8] {
    let head = head()
    return head.withUnsafeReadableBytes { head in
      var path = path
      return path.withUTF8 {
        Array(key.code(head, UnsafeRawBufferPointer($0)).prefix(Self.codeBytes))
      }
    }
  }

  package func text(_ key: HMACKey, for path: String = "") -> String {
    var bytes = ByteBuffer(bytes: code(key, path))
    bytes.writeImmutableBuffer(head())
    var text = ByteBuffer()
    bytes.withUnsafeReadableBytes { Base64.encode($0, .url, into: &text) }
    return String(buffer: text)
  }

  /// Parses a seal and its MAC without verifying them.
  static func read(_ text: String) -> (seal: AccessSeal, code: [UInt8])? {
    guard text.utf8.count <= textBytesMax, let bytes = Base64.decode(text, .url) else { return nil }
    var buffer = ByteBuffer(bytes: bytes)
    guard let code = buffer.readBytes(length: codeBytes),
      let flaggedKind = buffer.readInteger(as: UInt8.self),
      case let kind = flaggedKind & ~reusableBit,
      case let isPinned = kind == pinnedTicket || kind == pinnedRowsTicket,
      let purpose = isPinned ? .ticket : Purpose(rawValue: kind),
      let expiresAt = buffer.readInteger(as: Int64.self),
      let nonce = buffer.readBytes(length: nonceBytes),
      let nodeBytes = buffer.readInteger(as: UInt8.self),
      let node = buffer.readString(length: Int(nodeBytes)),
      // Invalid UTF-8 grows when it is decoded, and its length might then overflow a byte.
      node.utf8.count == Int(nodeBytes)
    else { return nil }
    var condition: String?
    if isPinned {
      guard let count = buffer.readInteger(as: UInt16.self),
        let text = buffer.readBytes(length: Int(count)),
        let valid = String(validating: text, as: UTF8.self)
      else { return nil }
      condition = valid
    }
    var seal = AccessSeal(
      purpose, until: Timestamp(milliseconds: expiresAt), node: node, token: String(buffer: buffer))
    seal.nonce = nonce
    seal.condition = condition
    seal.pinsRows = kind == pinnedRowsTicket
    seal.isReusable = flaggedKind != kind
    return (seal, code)
  }

  /// Returns the condition in a ticket without verifying it.
  package static func condition(in ticket: String) -> String? { read(ticket)?.seal.condition }

  func verify(_ code: [UInt8], _ key: HMACKey, for path: String = "") -> Bool {
    HMACKey.areEqual(self.code(key, path), code)
  }
}

extension TokenKey {
  /// The signing key for seals. It is derived from the secret's hash and reveals nothing about it.
  package var sealing: HMACKey {
    HMACKey(
      KeyDerivation.hkdfSHA256(
        secret: hash, salt: [], info: Array("millrace ticket 1".utf8), count: 32))
  }

  /// Returns the suffix for event IDs in a stream opened with a ticket. It proves that a reconnecting client had one
  /// with the same condition.
  func mark(of path: String, condition: String?) -> String {
    var path = condition.map { "\(path) \($0)" } ?? path
    let code = path.withUTF8 {
      sealing.code(UnsafeRawBufferPointer($0), UnsafeRawBufferPointer(start: nil, count: 0))
    }
    var text = ByteBuffer()
    code[..<12].withUnsafeBytes { Base64.encode($0, .url, into: &text) }
    return String(buffer: text)
  }
}

/// The unused tickets that this node issued. They are lost on restart, and pages must then request new ones.
package final class UnusedTickets: Sendable {
  private static let countMax = 100_000
  private let ends = Mutex<[[UInt8]: Timestamp]>([:])

  /// Returns false if there are too many unused tickets.
  package func add(_ seal: AccessSeal, at now: Timestamp) -> Bool {
    ends.withLock { ends in
      if ends.count >= Self.countMax { ends = ends.filter { now < $0.value } }
      guard ends.count < Self.countMax else { return false }
      ends[seal.nonce] = seal.expiresAt
      return true
    }
  }

  /// Redeems a ticket. Returns false if it is unknown, already used or expired.
  func use(_ nonce: [UInt8], at now: Timestamp) -> Bool {
    guard let end = ends.withLock({ $0.removeValue(forKey: nonce) }) else { return false }
    return now < end
  }
}
