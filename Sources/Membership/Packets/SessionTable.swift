// The replay windows and cached keys of other processes' sessions.
import Wire

/// Only authenticated packets add sessions. A full table evicts an idle session with the clock algorithm (Corbató, "A
/// Paging Experiment with the Multics System", 1968). Packets of an evicted session can be replayed once more.
struct SessionTable: Sendable {
  static let sessionsMax = 4096

  struct Session: Sendable {
    let id: UInt64
    var opener: Opener?
    /// Tracks the counters of the session's datagrams.
    var datagrams = ReplayWindow()
    /// Tracks the numbers of the streams that the session opened.
    var streams = ReplayWindow()
    /// The clock algorithm's reference bit.
    var isInUse = false

    func opener(for key: MemberKey) -> AES256GCM.Opener? {
      opener?.key == key ? opener?.cipher : nil
    }
  }

  struct Opener: Sendable {
    let key: MemberKey
    let cipher: AES256GCM.Opener
  }

  private var sessions: [Session] = []
  private var indexByID: [UInt64: Int] = [:]
  private var hand = 0

  var count: Int { sessions.count }

  func index(of id: UInt64) -> Int? { indexByID[id] }

  subscript(index: Int) -> Session {
    _read { yield sessions[index] }
    _modify { yield &sessions[index] }
  }

  /// Adds a new session and returns its index.
  mutating func insert(_ id: UInt64) -> Int {
    precondition(indexByID[id] == nil, "session \(id) was inserted twice")
    if sessions.count < Self.sessionsMax {
      indexByID[id] = sessions.count
      sessions.append(Session(id: id))
      return sessions.count - 1
    }
    while sessions[hand].isInUse {
      sessions[hand].isInUse = false
      hand = (hand + 1) % sessions.count
    }
    let index = hand
    indexByID[sessions[index].id] = nil
    indexByID[id] = index
    sessions[index] = Session(id: id)
    hand = (hand + 1) % sessions.count
    return index
  }

  /// Drops the cached keys after a keyring change. The replay windows are kept.
  mutating func removeOpeners() {
    for index in sessions.indices { sessions[index].opener = nil }
  }
}

// MARK: - Replay window

/// Accepts each counter once, even out of order. It is a circular bitmap of the last 1,024 counters (RFC 6479), which
/// covers about ten seconds of a busy member's packets. Older packets are dropped.
struct ReplayWindow: Sendable {
  static let width: UInt64 = 1024
  /// A power of 2 that exceeds the window by at least one word, so that words can be cleared whole.
  private static let wordCount = 32

  /// The highest counter seen plus one, or 0 before the first.
  private var end: UInt64 = 0
  /// Allocated on first use.
  private var words: [UInt64] = []

  /// Whether the counter is neither a duplicate nor older than the window.
  func accepts(_ counter: UInt64) -> Bool {
    if counter >= end { return counter < .max }
    return end - counter <= Self.width && words[Self.word(counter)] & Self.bit(counter) == 0
  }

  /// Marks an accepted counter as seen.
  mutating func mark(_ counter: UInt64) {
    precondition(accepts(counter), "counter \(counter) is marked twice")
    if counter >= end {
      if words.isEmpty { words = [UInt64](repeating: 0, count: Self.wordCount) }
      // Clear the words that the window advances into, because they still hold old counters.
      let first = end == 0 ? 0 : (end - 1) / 64 + 1
      let last = counter / 64
      if first <= last {
        for step in 0..<min(last - first + 1, UInt64(Self.wordCount)) {
          words[Int((last - step) % UInt64(Self.wordCount))] = 0
        }
      }
      end = counter + 1
    }
    words[Self.word(counter)] |= Self.bit(counter)
  }

  private static func word(_ counter: UInt64) -> Int { Int(counter / 64 % UInt64(wordCount)) }
  private static func bit(_ counter: UInt64) -> UInt64 { 1 << (counter % 64) }
}
