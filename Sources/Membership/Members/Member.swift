// A member's record, and the gossip update that carries it between nodes.
import NIOCore
import Wire

/// The attributes that a member announces about itself. A profile changes only together with the incarnation, so the
/// ID, generation and incarnation determine it.
public struct Profile: Hashable, Sendable {
  public static let keysMax = 8

  public var endpoint: Endpoint
  public var metadata: Metadata
  /// The IDs of the member's keys, primary key first. Empty if encryption is off. At most `keysMax`.
  public var keys: [KeyID]

  public init(endpoint: Endpoint, metadata: Metadata = Metadata(), keys: [KeyID] = []) {
    precondition(keys.count <= Self.keysMax, "\(keys.count) keys; at most \(Self.keysMax)")
    self.endpoint = endpoint
    self.metadata = metadata
    self.keys = keys
  }
}

public struct Member: Hashable, Sendable {
  public let id: MemberID
  public var claim: Claim
  public var profile: Profile
  /// When the member entered this status, on the clock of the node that holds the record.
  public var since: Instant

  public init(id: MemberID, claim: Claim, profile: Profile, since: Instant) {
    self.id = id
    self.claim = claim
    self.profile = profile
    self.since = since
  }

  public var status: Status { claim.status }
  public var endpoint: Endpoint { profile.endpoint }

  /// Returns the gossip update for this record. Use `suspicion(by:isRefused:)` to include an accuser.
  public func rumour(at now: Instant) -> Rumour {
    Rumour(
      id: id, claim: claim, profile: profile,
      ageSeconds: status.isPresent ? 0 : Rumour.seconds(since: since, at: now))
  }

  public func suspicion(by accuser: MemberID, isRefused: Bool) -> Rumour {
    Rumour(
      id: id, claim: claim.with(.suspect), profile: profile, accuser: accuser, isRefused: isRefused)
  }
}

/// A gossip update: a claim about one member. It includes the full profile, so the receiver needs no prior record.
public struct Rumour: Hashable, Sendable {
  public let id: MemberID
  public var claim: Claim
  public var profile: Profile
  /// The member that raised the suspicion. Nil for other statuses, and for a suspicion whose accuser is unknown, which
  /// does not count as a confirmation.
  public var accuser: MemberID?
  /// Whether the accuser saw both UDP and TCP refused, which indicates that the suspect's process has exited.
  public var isRefused: Bool
  /// The seconds since the member died or left. This lets all nodes expire the record at about the same time.
  public var ageSeconds: UInt32

  public init(
    id: MemberID, claim: Claim, profile: Profile, accuser: MemberID? = nil, isRefused: Bool = false,
    ageSeconds: UInt32 = 0
  ) {
    self.id = id
    self.claim = claim
    self.profile = profile
    self.accuser = accuser
    self.isRefused = isRefused
    self.ageSeconds = ageSeconds
  }

  /// Rounds down, so that forwarding an update never increases its age.
  static func seconds(since: Instant, at now: Instant) -> UInt32 {
    UInt32(clamping: (now.nanoseconds - since.nanoseconds) / 1_000_000_000)
  }
}

// MARK: - Member IDs

/// A member's name: 1 to 64 ASCII letters, digits, dots, underscores and hyphens. It is safe to use in logs, file names
/// and metric labels.
public struct MemberID: Hashable, Comparable, Sendable, CustomStringConvertible {
  public static let bytesMax = 64

  public let text: String
  /// The XXH64 hash of the text, which is also the member's position on the ring. It is cached because most operations
  /// on an ID need it.
  public let place: UInt64

  /// Returns nil if the text is empty, too long or contains other characters.
  public init?(_ text: String) {
    var text = text
    guard text.withUTF8({ Self.isName(UnsafeRawBufferPointer($0)) }) else { return nil }
    place = KeyHash.xxh64(text)
    self.text = text
  }

  public init?(_ bytes: UnsafeRawBufferPointer) {
    guard Self.isName(bytes) else { return nil }
    place = KeyHash.xxh64(bytes)
    text = String(decoding: bytes, as: UTF8.self)
  }

  /// Compares bytewise.
  public static func < (left: MemberID, right: MemberID) -> Bool { left.text < right.text }

  public static func == (left: MemberID, right: MemberID) -> Bool {
    left.place == right.place && left.text == right.text
  }

  public func hash(into hasher: inout Hasher) { hasher.combine(place) }

  public var description: String { text }

  static func isName(_ bytes: UnsafeRawBufferPointer) -> Bool {
    guard 1...bytesMax ~= bytes.count else { return false }
    for byte in bytes {
      let word = byte < 64 ? lowSet : byte < 128 ? highSet : 0
      guard word >> (UInt64(byte) & 63) & 1 == 1 else { return false }
    }
    return true
  }

  /// A bitmap of the allowed characters below 64: - . 0…9
  private static let lowSet: UInt64 = 0x03ff_6000_0000_0000
  /// A bitmap of the allowed characters from 64 to 127: A…Z _ a…z
  private static let highSet: UInt64 = 0x07ff_fffe_87ff_fffe
}

// MARK: - Key IDs

/// Identifies a key without revealing it: the first four bytes of the key's hash, as a big-endian number.
public struct KeyID: Hashable, Comparable, Sendable, CustomStringConvertible {
  public let rawValue: UInt32

  public init(_ rawValue: UInt32) { self.rawValue = rawValue }

  public static func < (left: KeyID, right: KeyID) -> Bool { left.rawValue < right.rawValue }

  /// Eight hexadecimal digits, such as 0badc0de.
  public var description: String {
    let digits = String(rawValue, radix: 16)
    return String(repeating: "0", count: 8 - digits.count) + digits
  }
}

// MARK: - Claims

/// Cases are in order of precedence (SWIM §4.2: suspect overrides alive, and dead overrides both).
public enum Status: UInt8, Comparable, CaseIterable, Sendable {
  case alive = 0
  case suspect
  case dead
  /// The member announced a graceful leave.
  case left

  public static func < (left: Status, right: Status) -> Bool { left.rawValue < right.rawValue }

  /// Whether the member still counts as part of the cluster, which is true if it is alive or suspect.
  public var isPresent: Bool { self <= .suspect }
}

/// A versioned status of a member. The greater claim wins, compared by generation, then incarnation, then status. The
/// order and number of deliveries therefore do not matter.
///
/// Only the member itself raises its generation (on each start) and its incarnation (on each refutation or profile
/// change). Other nodes may raise only the status.
public struct Claim: Comparable, Hashable, Sendable, CustomStringConvertible {
  public var generation: UInt64
  public var incarnation: UInt32
  public var status: Status

  public init(generation: UInt64, incarnation: UInt32, status: Status) {
    self.generation = generation
    self.incarnation = incarnation
    self.status = status
  }

  public static func < (left: Claim, right: Claim) -> Bool {
    if left.generation != right.generation { return left.generation < right.generation }
    if left.incarnation != right.incarnation { return left.incarnation < right.incarnation }
    return left.status < right.status
  }

  /// Returns a claim with the same generation and incarnation and the given status.
  public func with(_ status: Status) -> Claim {
    Claim(generation: generation, incarnation: incarnation, status: status)
  }

  public var description: String { "\(status) \(generation).\(incarnation)" }
}

// MARK: - Metadata

public enum MetadataError: Error, Equatable {
  /// Names follow the rules for member IDs: 1 to 64 letters, digits, dots, underscores and hyphens.
  case invalidName(String)
  case repeatedName(String)
  case tooLarge(bytes: Int, bytesMax: Int)
}

/// A member's name-value pairs, such as `gateway` (the HTTP address), `zone`, `capacity` or `load`. Names are unique.
///
/// The pairs are stored in their canonical wire encoding, so sending them only copies bytes. They are sorted bytewise
/// by name, and each name and value is prefixed with its length as a varint.
public struct Metadata: Hashable, Sendable {
  public static let bytesMax = 512

  public let encoded: [UInt8]

  /// Creates empty metadata.
  public init() { encoded = [] }

  public init(pairs: [(name: String, value: String)]) throws(MetadataError) {
    var buffer = ByteBuffer()
    var last: String?
    for (name, value) in pairs.sorted(by: { $0.name < $1.name }) {
      guard MemberID(name) != nil else { throw .invalidName(name) }
      guard name != last else { throw .repeatedName(name) }
      for text in [name, value] {
        Varint.write(UInt64(text.utf8.count), into: &buffer)
        buffer.writeString(text)
      }
      last = name
    }
    guard buffer.readableBytes <= Self.bytesMax else {
      throw .tooLarge(bytes: buffer.readableBytes, bytesMax: Self.bytesMax)
    }
    encoded = Array(buffer.readableBytesView)
  }

  /// Returns nil unless `bytes` is a canonical encoding of valid pairs.
  public init?(encoded bytes: UnsafeRawBufferPointer) {
    guard bytes.count <= Self.bytesMax else { return nil }
    var position = 0
    var last = UnsafeRawBufferPointer(start: nil, count: 0)
    while position < bytes.count {
      guard let name = Self.field(bytes, at: &position), MemberID.isName(name),
        last.lexicographicallyPrecedes(name),
        let value = Self.field(bytes, at: &position),
        String(validating: value, as: UTF8.self) != nil
      else { return nil }
      last = name
    }
    encoded = Array(bytes)
  }

  public var isEmpty: Bool { encoded.isEmpty }

  public var pairs: [(name: String, value: String)] {
    var found: [(name: String, value: String)] = []
    encoded.withUnsafeBytes { bytes in
      var position = 0
      while let name = Self.field(bytes, at: &position),
        let value = Self.field(bytes, at: &position)
      {
        found.append(
          (String(decoding: name, as: UTF8.self), String(decoding: value, as: UTF8.self)))
      }
    }
    return found
  }

  public subscript(name: String) -> String? { pairs.first { $0.name == name }?.value }

  /// Writes the pairs as a JSON object, such as {"gateway":"10.0.0.7:8420","zone":"b"}.
  public func writeJSON(into buffer: inout ByteBuffer) {
    buffer.writeStaticString("{")
    for (index, pair) in pairs.enumerated() {
      if index > 0 { buffer.writeStaticString(",") }
      JSONText.writeEscapedString(pair.name, into: &buffer)
      buffer.writeStaticString(":")
      JSONText.writeEscapedString(pair.value, into: &buffer)
    }
    buffer.writeStaticString("}")
  }

  private static func field(
    _ bytes: UnsafeRawBufferPointer, at position: inout Int
  ) -> UnsafeRawBufferPointer? {
    guard let count = Varint.read(bytes, at: &position), count <= bytes.count - position
    else { return nil }
    defer { position += Int(count) }
    return UnsafeRawBufferPointer(rebasing: bytes[position..<(position + Int(count))])
  }
}

// MARK: - Monotonic time

/// A reading of the monotonic clock, in nanoseconds. Instants from different processes cannot be compared.
public struct Instant: Comparable, Hashable, Sendable {
  public var nanoseconds: Int64

  public init(nanoseconds: Int64) { self.nanoseconds = nanoseconds }

  public static func < (left: Instant, right: Instant) -> Bool {
    left.nanoseconds < right.nanoseconds
  }

  public static func + (instant: Instant, duration: Duration) -> Instant {
    Instant(nanoseconds: instant.nanoseconds + duration.nanoseconds)
  }

  public static func - (instant: Instant, duration: Duration) -> Instant {
    Instant(nanoseconds: instant.nanoseconds - duration.nanoseconds)
  }

  public static func += (instant: inout Instant, duration: Duration) {
    instant = instant + duration
  }

  /// Returns the time from `right` to `left`, which is negative if `left` is earlier.
  public static func - (left: Instant, right: Instant) -> Duration {
    .nanoseconds(left.nanoseconds - right.nanoseconds)
  }
}
