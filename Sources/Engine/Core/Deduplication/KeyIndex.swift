// A hash index from idempotency keys to their entry numbers in a `KeyLog`.

/// Uses open addressing, with 10 to 15 bytes per key. The slots of expired entries are not cleared: they are recognized
/// by their numbers, and are reused or dropped later. A large index has 256 pages that grow separately, so that no
/// insertion moves more than a small part of it.
struct KeyIndex: Sendable {
  private static let pageCount = 256
  private static let singlePageKeysMax = 8192
  private static let pagesShrunkAtOnce = 16

  private struct Slot {
    static let empty = Slot(hash: 0, number: 0)
    static let removed = Slot(hash: 0, number: 1)
    /// Never 0 for a key.
    var hash: UInt32
    /// The low bits of the entry's number.
    var number: UInt32

    var isEmpty: Bool { hash == 0 && number == 0 }

    func number(in live: Range<Int>) -> Int? {
      let distance = Int(number &- UInt32(truncatingIfNeeded: live.lowerBound))
      return hash != 0 && distance < live.count ? live.lowerBound + distance : nil
    }
  }

  /// Invariant: at least one slot is empty.
  private struct Page {
    var slots: [Slot]
    /// The number of slots that are not empty.
    var used = 0

    init(keeping old: [Slot], _ live: Range<Int>) {
      let count = old.count { $0.number(in: live) != nil }
      slots = Array(repeating: .empty, count: count * 9 / 5 + 3)
      used = count
      // A new page has no expired slots to reuse, and the buffer avoids a uniqueness check for each key.
      slots.withUnsafeMutableBufferPointer { slots in
        for slot in old where slot.number(in: live) != nil {
          var position = Self.start(slot.hash, of: slots.count)
          while !slots[position].isEmpty {
            position = position + 1 == slots.count ? 0 : position + 1
          }
          slots[position] = slot
        }
      }
    }

    static func start(_ hash: UInt32, of count: Int) -> Int { (Int(hash) * count) >> 32 }

    var isFull: Bool { (used + 1) * 5 > slots.count * 4 }

    func start(_ hash: UInt32) -> Int { Self.start(hash, of: slots.count) }
    func next(_ position: Int) -> Int { position + 1 == slots.count ? 0 : position + 1 }

    mutating func insert(_ slot: Slot, _ live: Range<Int>) {
      var position = start(slot.hash)
      while slots[position].number(in: live) != nil { position = next(position) }
      if slots[position].isEmpty { used += 1 }
      slots[position] = slot
    }

    /// Calls `visit` with the position of each slot that has this hash.
    func forEach(_ hash: UInt32, _ visit: (Int, Slot) -> Void) {
      var position = start(hash)
      while !slots[position].isEmpty {
        if slots[position].hash == hash { visit(position, slots[position]) }
        position = next(position)
      }
    }
  }

  private var pages: [Page] = []

  /// Indexes all entries of `log`. Each page is built once at its final size, while it is in the CPU cache.
  init(of log: KeyLog) {
    let live = log.numbers
    guard !live.isEmpty else { return }
    let count = live.count > Self.singlePageKeysMax ? Self.pageCount : 1
    var groups = [[Slot]](repeating: [], count: count)
    for page in groups.indices { groups[page].reserveCapacity(live.count / count * 9 / 8) }
    var number = UInt32(truncatingIfNeeded: live.lowerBound)
    log.forEachKey { key in
      let hash = Self.short(KeyTable.hash(key))
      groups[Int(hash) & (count - 1)].append(Slot(hash: hash, number: number))
      number &+= 1
    }
    pages = groups.map { Page(keeping: $0, live) }
  }

  private func page(of hash: UInt32) -> Int { Int(hash) & (pages.count - 1) }
  private static func short(_ hash: Int) -> UInt32 { max(1, UInt32(truncatingIfNeeded: hash)) }

  /// Returns the highest number in `live` that was added with `hash` and that `matches` accepts.
  func find(_ hash: Int, in live: Range<Int>, where matches: (Int) -> Bool) -> Int? {
    guard !pages.isEmpty else { return nil }
    let hash = Self.short(hash)
    var found: Int?
    pages[page(of: hash)].forEach(hash) { _, slot in
      if let number = slot.number(in: live), number > found ?? -1, matches(number) {
        found = number
      }
    }
    return found
  }

  mutating func insert(_ hash: Int, number: Int, live: Range<Int>) {
    if pages.isEmpty { pages = [Page(keeping: [], live)] }
    if pages.count == 1, live.count > Self.singlePageKeysMax {
      let slots = pages[0].slots
      var empty = Page(keeping: [], live)
      empty.slots = Array(repeating: .empty, count: live.count * 8 / 5 / Self.pageCount)
      pages = Array(repeating: empty, count: Self.pageCount)
      for slot in slots where slot.number(in: live) != nil { insert(slot, live) }
    }
    insert(Slot(hash: Self.short(hash), number: UInt32(truncatingIfNeeded: number)), live)
  }

  private mutating func insert(_ slot: Slot, _ live: Range<Int>) {
    let page = page(of: slot.hash)
    if pages[page].isFull { pages[page] = Page(keeping: pages[page].slots, live) }
    pages[page].insert(slot, live)
  }

  /// Removes an entry whose number will be used again.
  mutating func remove(_ hash: Int, number: Int) {
    let (hash, number) = (Self.short(hash), UInt32(truncatingIfNeeded: number))
    var found: Int?
    pages[page(of: hash)].forEach(hash) { if $1.number == number { found = $0 } }
    if let found { pages[page(of: hash)].slots[found] = .removed }
  }

  /// Frees some of the memory that expired entries occupy.
  mutating func shrink(to live: Range<Int>) {
    let oversized = pages.indices.filter {
      pages[$0].slots.count > 4 * live.count / pages.count + 64
    }
    if live.isEmpty, oversized.count <= Self.pagesShrunkAtOnce { return pages = [] }
    for page in oversized.prefix(Self.pagesShrunkAtOnce) {
      pages[page] = Page(keeping: pages[page].slots, live)
    }
  }
}
