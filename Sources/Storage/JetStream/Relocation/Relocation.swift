// The identity of a shard's log, and the stored description of a log that has replaced another (docs/dev/formats.md).
import NIOCore
import StorageCore
import Wire

/// Identifies one of the logs that a shard has over time. No ID is used for two logs.
package struct ShardLogID: Hashable, Sendable {
  package let shard: ShardID
  /// 0 for the original log. A log's successor has a higher number.
  package var number: UInt64 = 0
  /// The epoch of the owner that created the copy, or 0 for the original log.
  var epoch = Epoch(0)

  package init(_ shard: ShardID) { self.shard = shard }

  init(_ shard: ShardID, number: UInt64, epoch: Epoch) {
    (self.shard, self.number, self.epoch) = (shard, number, epoch)
  }

  /// The part of a log's name or subject that identifies it.
  var token: String { number == 0 ? "\(shard)" : "\(shard)_\(number)_\(epoch.rawValue)" }

  package init?(token: Substring) {
    let parts = token.split(separator: "_")
    let numbers = parts.compactMap { UInt64($0) }
    guard numbers.count == parts.count, [1, 3].contains(numbers.count) else { return nil }
    self.init(ShardID(numbers[0]))
    if numbers.count == 3 { (number, epoch) = (numbers[1], Epoch(numbers[2])) }
  }

  /// Returns nil unless `log` is a dedicated log.
  package init?(_ log: ReplicatedLogName) {
    guard log.text.hasPrefix(ShardLogNames.prefix) else { return nil }
    self.init(token: log.text.dropFirst(ShardLogNames.prefix.count))
  }
}

/// Where a shard continues after its records were copied. `start` and `erasure` state what NATS no longer stores once
/// the shard's other dedicated logs and the `formerPools` are deleted.
struct Relocation: Equatable, Sendable {
  private static let magic = "MRM1 "

  var log: ShardLogID
  /// The pool in which the log starts, or nil for a dedicated log.
  var pool: PoolID?
  /// The records before this offset are removed.
  var start = Offset.zero
  /// The records of the erasures up to this ID are removed.
  var erasure: UInt64 = 0
  var formerPools: [PoolID] = []

  init(log: ShardLogID, pool: PoolID?) { (self.log, self.pool) = (log, pool) }

  var text: String {
    let fields = [log.number, log.epoch.rawValue, pool?.number ?? 0, start.rawValue, erasure]
    return Self.magic + Self.text(of: fields + formerPools.map(\.number))
  }

  init?(_ shard: ShardID, text: Substring) {
    guard text.hasPrefix(Self.magic),
      let fields = Self.numbers(in: text.dropFirst(Self.magic.count)), fields.count >= 5,
      fields[0] > 0
    else { return nil }
    log = ShardLogID(shard, number: fields[0], epoch: Epoch(fields[1]))
    pool = fields[2] == 0 ? nil : PoolID(fields[2])
    (start, erasure) = (Offset(fields[3]), fields[4])
    formerPools = fields.dropFirst(5).map { PoolID($0) }
  }

  /// Returns nil unless `payload` is the marker that ends a log.
  init?(_ shard: ShardID, marker payload: ByteBuffer) {
    guard payload.readableBytesView.starts(with: Self.magic.utf8) else { return nil }
    self.init(shard, text: String(buffer: payload)[...])
  }

  static func text(of numbers: [UInt64]) -> String {
    numbers.map { String($0) }.joined(separator: " ")
  }

  static func numbers(in text: Substring) -> [UInt64]? {
    let words = text.split(separator: " ")
    let numbers = words.compactMap { UInt64($0) }
    return numbers.count == words.count ? numbers : nil
  }
}
