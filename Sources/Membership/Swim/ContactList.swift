// The addresses to join through, and when to try each of them next.
import Wire

struct ContactList: Sendable {
  private static let countMax = Snapshot.peersMax + 64
  private static let attemptsMax = 3
  private static let backoff = Backoff(from: .milliseconds(500), upTo: .seconds(10))

  private struct Contact: Sendable {
    let endpoint: Endpoint
    /// Whether the address was passed at startup. Such contacts are never evicted.
    let isOriginal: Bool
    var nextAt: Instant
    var failures = 0
    var isInProgress = false
  }

  private var contacts: [Contact] = []
  /// The number of join attempts in progress.
  private(set) var attemptCount = 0

  var isEmpty: Bool { contacts.isEmpty }

  /// The most overdue contact, so that unreachable addresses cannot starve the others. Nil at the concurrency limit.
  var next: (endpoint: Endpoint, at: Instant)? {
    guard attemptCount < Self.attemptsMax else { return nil }
    let idle = contacts.lazy.filter { !$0.isInProgress }
    return idle.min { $0.nextAt < $1.nextAt }.map { ($0.endpoint, $0.nextAt) }
  }

  /// A full list evicts its oldest unused contact. Those accumulate when a host name resolves to changing addresses.
  mutating func add(_ endpoint: Endpoint, isOriginal: Bool, memberList: MemberList, at now: Instant)
  {
    guard index(of: endpoint) == nil else { return }
    if contacts.count == Self.countMax {
      let unused = contacts.firstIndex {
        !$0.isOriginal && !$0.isInProgress
          && memberList.member(at: $0.endpoint)?.status.isPresent != true
      }
      guard let unused else { return }
      contacts.remove(at: unused)
    }
    contacts.append(Contact(endpoint: endpoint, isOriginal: isOriginal, nextAt: now))
  }

  mutating func startAttempt(_ endpoint: Endpoint) {
    guard let index = index(of: endpoint) else { return }
    contacts[index].isInProgress = true
    attemptCount += 1
  }

  /// Retries soon without counting a failure.
  mutating func postpone(_ endpoint: Endpoint, at now: Instant) {
    guard let index = index(of: endpoint) else { return }
    contacts[index].nextAt = now + Self.backoff.initial
  }

  /// Ends the attempt, if any. A reachable contact is checked again after the maximum delay.
  mutating func finish(_ endpoint: Endpoint, succeeded: Bool, at now: Instant) {
    guard let index = index(of: endpoint) else { return }
    if contacts[index].isInProgress { attemptCount -= 1 }
    let failures = succeeded ? 0 : contacts[index].failures + 1
    contacts[index].isInProgress = false
    contacts[index].failures = failures
    contacts[index].nextAt =
      now + (succeeded ? Self.backoff.maximum : Self.backoff.delay(afterFailures: failures))
  }

  private func index(of endpoint: Endpoint) -> Int? {
    contacts.firstIndex { $0.endpoint == endpoint }
  }
}
