// The messages that members exchange in datagrams and stream frames.

/// A message with its piggybacked gossip updates.
package struct Packet: Hashable, Sendable {
  package var message: Message
  package var rumours: [GossipUpdate]

  package init(message: Message, rumours: [GossipUpdate] = []) {
    self.message = message
    self.rumours = rumours
  }
}

package enum Message: Hashable, Sendable {
  /// A liveness check, sent as a datagram or, in case UDP is blocked, as the first frame of a stream.
  case ping(Ping)
  /// The response to a ping.
  case ack(Ack)
  /// A request to ping another member on the sender's behalf (SWIM §3.1).
  case pingRequest(PingRequest)
  /// Reports that an indirect ping has no ack yet, which shows that the path to the prober works (Lifeguard §IV-A).
  case nack(Nack)
  /// Carries only gossip updates.
  case gossip(Gossip)
  /// The first frame of a monitoring connection, which then stays idle.
  case hello(Hello)
  /// Announces that the opener is closing a monitoring connection on purpose.
  case bye
  /// Step 1 of a state sync: the opener's digest, as 256 bucket hashes.
  case offer(Offer)
  /// Step 2: the acceptor's records in the buckets that differ. It may span several frames.
  case answer(SyncResponse)
  /// Step 3: the opener's newer records in those buckets. It may span several frames.
  case rest(SyncRecords)
}

/// The first byte of a message.
package enum PacketKind: UInt8, CaseIterable, Sendable {
  case ping = 1
  case ack, pingRequest, nack, gossip, hello, bye, offer, answer, rest

  var carriesRumours: Bool { self != .hello }
}

extension Message {
  var kind: PacketKind {
    switch self {
    case .ping: .ping
    case .ack: .ack
    case .pingRequest: .pingRequest
    case .nack: .nack
    case .gossip: .gossip
    case .hello: .hello
    case .bye: .bye
    case .offer: .offer
    case .answer: .answer
    case .rest: .rest
    }
  }
}

/// The digest of the sender's member list, and how long it has been unchanged. Old digests that differ indicate a
/// missed update, whereas recent ones may differ because gossip is still in flight.
package struct ViewMark: Hashable, Sendable {
  package var hash: UInt64
  /// Tenths of a second. The value saturates.
  package var settled: UInt8

  package init(hash: UInt64, settled: UInt8) {
    self.hash = hash
    self.settled = settled
  }
}

package struct Ping: Hashable, Sendable {
  package var sequence: UInt32
  package var from: MemberID
  package var generation: UInt64
  /// Only this member responds, because another process may have taken over the address.
  package var target: MemberID
  /// The target's generation according to the sender, or 0 if unknown.
  package var targetGeneration: UInt64
  package var view: ViewMark

  package init(
    sequence: UInt32, from: MemberID, generation: UInt64, target: MemberID,
    targetGeneration: UInt64, view: ViewMark
  ) {
    self.sequence = sequence
    self.from = from
    self.generation = generation
    self.target = target
    self.targetGeneration = targetGeneration
    self.view = view
  }
}

package struct Ack: Hashable, Sendable {
  /// The sequence number of the ping.
  package var sequence: UInt32
  package var from: MemberID
  package var generation: UInt64
  package var view: ViewMark

  package init(sequence: UInt32, from: MemberID, generation: UInt64, view: ViewMark) {
    self.sequence = sequence
    self.from = from
    self.generation = generation
    self.view = view
  }
}

package struct PingRequest: Hashable, Sendable {
  package var sequence: UInt32
  package var from: MemberID
  package var target: MemberID
  package var endpoint: Endpoint
  /// The time until the requester's deadline. The nack is sent after 80 % of it.
  package var remainingMilliseconds: UInt16

  package init(
    sequence: UInt32, from: MemberID, target: MemberID, endpoint: Endpoint,
    remainingMilliseconds: UInt16
  ) {
    self.sequence = sequence
    self.from = from
    self.target = target
    self.endpoint = endpoint
    self.remainingMilliseconds = remainingMilliseconds
  }
}

package struct Nack: Hashable, Sendable {
  /// The sequence number of the ping request.
  package var sequence: UInt32
  package var from: MemberID

  package init(sequence: UInt32, from: MemberID) {
    self.sequence = sequence
    self.from = from
  }
}

package struct Gossip: Hashable, Sendable {
  package var from: MemberID

  package init(from: MemberID) { self.from = from }
}

package struct Hello: Hashable, Sendable {
  package var from: MemberID
  package var generation: UInt64

  package init(from: MemberID, generation: UInt64) {
    self.from = from
    self.generation = generation
  }
}

package struct Offer: Hashable, Sendable {
  package var from: MemberID
  package var generation: UInt64
  package var isJoin: Bool
  /// Exactly `ViewDigest.bucketCount` hashes.
  package var buckets: [UInt64]

  package init(from: MemberID, generation: UInt64, isJoin: Bool, buckets: [UInt64]) {
    precondition(buckets.count == ViewDigest.bucketCount, "\(buckets.count) buckets")
    self.from = from
    self.generation = generation
    self.isJoin = isJoin
    self.buckets = buckets
  }
}

package struct SyncResponse: Hashable, Sendable {
  package var from: MemberID
  package var generation: UInt64
  /// The buckets in which the two digests differ. Every frame of the response repeats them.
  package var differing: BucketSet
  package var isLast: Bool

  package init(from: MemberID, generation: UInt64, differing: BucketSet, isLast: Bool) {
    self.from = from
    self.generation = generation
    self.differing = differing
    self.isLast = isLast
  }
}

package struct SyncRecords: Hashable, Sendable {
  package var from: MemberID
  package var isLast: Bool

  package init(from: MemberID, isLast: Bool) {
    self.from = from
    self.isLast = isLast
  }
}

/// A set of digest buckets.
package struct BucketSet: Hashable, Sendable {
  static let byteCount = ViewDigest.bucketCount / 8
  /// Bucket 0 is the lowest bit of the first byte.
  fileprivate(set) var bytes = [UInt8](repeating: 0, count: byteCount)

  package init() {}

  init(bytes: [UInt8]) {
    precondition(bytes.count == Self.byteCount, "\(bytes.count) bytes of buckets")
    self.bytes = bytes
  }

  /// Creates the set of buckets in which two digests differ.
  package init(differing left: [UInt64], _ right: [UInt64]) {
    precondition(left.count == ViewDigest.bucketCount && left.count == right.count, "all buckets")
    for index in left.indices where left[index] != right[index] { insert(index) }
  }

  package var isEmpty: Bool { bytes.allSatisfy { $0 == 0 } }
  package mutating func insert(_ bucket: Int) { bytes[bucket / 8] |= 1 << UInt8(bucket % 8) }
  package func contains(_ bucket: Int) -> Bool { bytes[bucket / 8] >> UInt8(bucket % 8) & 1 == 1 }
}
