// Idempotency keys that can be looked up, and that expire after a minimum time.
import Wire

/// Invariant: `index` has every entry of `log`.
struct KeyTable: Sendable {
  private(set) var log: KeyLog
  private var index: KeyIndex
  private let keptMilliseconds: Int64
  /// Limits the `KeyAllowance`, the number of keys that outlast `keptMilliseconds`.
  private let allowanceMax: Int

  /// Takes time in proportion to the size of `log`.
  init(_ log: KeyLog = KeyLog(), kept: Duration, allowanceMax: Int = 0) {
    self.log = log
    self.allowanceMax = allowanceMax
    keptMilliseconds = kept.milliseconds
    index = KeyIndex(of: log)
  }

  /// Derived from the random seed that `Hasher` has in each process.
  private static let hashSecret = (
    UInt64(truncatingIfNeeded: "first half of the key table's secret".hashValue),
    UInt64(truncatingIfNeeded: "second half of the key table's secret".hashValue)
  )

  /// Seeded per process, so that clients cannot choose keys that collide.
  static func hash(_ key: UnsafeRawBufferPointer) -> Int {
    Int(truncatingIfNeeded: SipHash.hash(key, secret: hashSecret))
  }

  private func hash(ofEntry number: Int) -> Int {
    log.withEntry(number) { key, _ in Self.hash(key) }
  }

  /// Keys with an earlier timestamp have expired, except for those of the allowance.
  func horizon(at now: Timestamp) -> Timestamp {
    Timestamp(milliseconds: now.milliseconds - keptMilliseconds)
  }

  var allowance: Int { min(allowanceMax, KeyAllowance.perShard) }

  /// Expires old keys, and then returns the latest use of `key`.
  mutating func find(_ key: UnsafeRawBufferPointer, now: Timestamp) -> KeyUse? {
    log.limitTimestamps(to: now)
    log.expire(before: horizon(at: now), allowance: allowance)
    return latestUse(of: key).flatMap { isValid($0, at: now) ? $0 : nil }
  }

  func isValid(_ use: KeyUse, at now: Timestamp) -> Bool {
    use.timestamp >= horizon(at: now).earlier(by: allowanceMax > 0 ? KeyAllowance.keptMax : .zero)
  }

  /// The result may have expired.
  func latestUse(of key: UnsafeRawBufferPointer) -> KeyUse? {
    let number = index.find(Self.hash(key), in: log.numbers) { number in
      log.withEntry(number) { stored, _ in stored.elementsEqual(key) }
    }
    return number.map { log[$0] }
  }

  mutating func append(_ key: UnsafeRawBufferPointer, _ use: KeyUse) {
    log.append(key, use)
    index.insert(Self.hash(key), number: log.numbers.upperBound - 1, live: log.numbers)
  }

  /// Removes the entries that end after `offset`.
  mutating func truncate(at offset: Offset) {
    while let number = log.numbers.last, log[number].offsets.upperBound > offset {
      index.remove(hash(ofEntry: number), number: number)
      log.removeLast()
    }
  }

  /// Frees the memory of expired keys. Each call does a limited amount of work.
  mutating func sweep(now: Timestamp, keepsAllowance: Bool = true) {
    log.expire(before: horizon(at: now), allowance: keepsAllowance ? allowance : 0)
    index.shrink(to: log.numbers)
  }

  /// The time at which the oldest key expires.
  var nextCapacityAt: Timestamp? { log.oldest.map(expiry) }

  func expiry(of timestamp: Timestamp) -> Timestamp {
    Timestamp(milliseconds: timestamp.milliseconds + keptMilliseconds)
  }
}
