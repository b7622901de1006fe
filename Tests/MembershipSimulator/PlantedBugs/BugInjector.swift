// Intercepts a state machine's packets and events to make it appear to have a planted bug.
import Membership
import NIOCore
import Wire

final class BugInjector {
  private let bug: PlantedBug
  private let id: MemberID
  private var random: Random
  private var rewriter: PacketRewriter
  private var sent: Set<[UInt8]> = []
  /// The claims that a state machine with the bug would hold.
  private var claims: [MemberID: Claim] = [:]

  init(_ bug: PlantedBug, id: MemberID, seed: UInt64) {
    self.bug = bug
    self.id = id
    random = Random(seed: seed)
    rewriter = PacketRewriter(session: random.next())
  }

  // MARK: Packets

  /// Rewrites a packet before the state machine receives it.
  func incoming(_ bytes: ByteBuffer) -> ByteBuffer {
    switch bug {
    case .neverRefutes:
      return rewriter.rewritten(bytes) { rumour in
        rumour.id == id && rumour.claim.status != .alive ? nil : rumour
      }
    case .lastClaimTaken, .deadForgotten:
      for rumour in rewriter.packet(bytes)?.rumours ?? [] { observe(rumour) }
      return bytes
    default: return bytes
    }
  }

  /// Returns the packets to transmit instead of one that the state machine sent.
  func outgoing(_ bytes: ByteBuffer) -> [ByteBuffer] {
    switch bug {
    case .toldOnce:
      return [rewriter.rewritten(bytes) { sent.insert(Codec.encode($0)).inserted ? $0 : nil }]
    case .leaveUnsaid:
      return [rewriter.rewritten(bytes) { $0.claim.status == .left ? nil : $0 }]
    case .metadataLost:
      return [rewriter.rewritten(bytes) { $0.id == id && $0.claim.incarnation > 0 ? nil : $0 }]
    case .incarnationsInvented:
      return [
        rewriter.rewritten(bytes) { rumour in
          var rumour = rumour
          if rumour.id != id, rumour.claim.status == .alive, random.oneIn(8) {
            rumour.claim.incarnation += 1
          }
          return rumour
        }
      ]
    case .chatty: return [bytes, bytes, bytes, bytes]
    default: return [bytes]
    }
  }

  // MARK: Faulty member list

  private func observe(_ rumour: GossipUpdate) {
    guard let held = claims[rumour.id] else {
      claims[rumour.id] = rumour.claim
      return
    }
    switch bug {
    case .lastClaimTaken: claims[rumour.id] = rumour.claim
    // The bug drops dead records, so any later claim is accepted.
    default: claims[rumour.id] = held.status.isPresent ? max(held, rumour.claim) : rumour.claim
    }
  }

  /// Returns nil if the state machine's real claim applies.
  func claim(of member: MemberID) -> Claim? { claims[member] }
  var hidesClaims: Bool { bug == .lastClaimTaken || bug == .deadForgotten }

  // MARK: Events

  func events(_ events: [Event]) -> [Event] {
    switch bug {
    case .eventsRepeated:
      return events.flatMap { event in
        if case .joined = event, random.oneIn(8) { [event, event] } else { [event] }
      }
    case .viewsHasty:
      return events.flatMap { event in
        guard case .suspected(let member, _) = event else { return [event] }
        return [event, .view(View(members: [(id: member.id, generation: random.next())]))]
      }
    default: return events
    }
  }
}
