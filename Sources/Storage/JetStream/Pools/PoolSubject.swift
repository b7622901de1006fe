// One shard's subject in a pool, addressed by the shard's own sequence numbers.
import NIOCore
import StorageCore
import Wire

/// Confined to the shard's executor. Fencing rests on two invariants:
/// - Every append is conditional on the address of its predecessor in this one literal subject.
/// - Only the deletion of the log purges the newest message. An outdated condition could otherwise hold again.
///
/// In addition, `hints` has at most `hintsMax` elements, its sequence numbers increase, and no hint points beyond the
/// address after `head`. These invariants hold whatever NATS returns.
final class PoolSubject {
  private static let hintsMax = 256

  let pool: PoolID
  let name: String
  private let names: ShardLogNames
  private let logs: any ReplicatedLogs
  private let executor: any Executor
  /// The newest message that this node has seen.
  private(set) var head = PooledMessage()
  /// The snapshot part that `refresh` found, which the takeover then needs.
  private var snapshot: (address: UInt64, message: LoggedMessage)?
  /// Sorted. The messages from `sequence` on are not stored below `address`.
  private var hints: [(sequence: UInt64, address: UInt64)] = []
  /// The `position` before the oldest message, or less.
  private var purgedBytes = 0
  /// Purging only the first epoch frame is not worth a request.
  private(set) var purgedBelow: UInt64 = 2

  init(_ log: ShardLogID, in pool: PoolID, logs: any ReplicatedLogs, on executor: any Executor) {
    self.pool = pool
    self.logs = logs
    self.executor = executor
    name = pool.subject(of: log)
    names = ShardLogNames(log.shard)
  }

  /// The sequence number of the last pooled message, if the shard is known to have moved.
  var movedAfter: UInt64? { head.kind == .moved ? head.sequence : nil }
  /// An upper bound, which `measure` makes exact.
  var retainedBytes: Int { head.position - purgedBytes }

  private func observe(_ message: PooledMessage) {
    defer { if Invariants.isEnabled { checkInvariants() } }
    if message.address > head.address { head = message }
    guard message.kind != .moved else { return }
    let index = hints.partitionIndex { $0.sequence > message.sequence }
    guard index == hints.count || hints[index].sequence > message.sequence + 1 else { return }
    hints.insert((message.sequence + 1, message.address + 1), at: index)
    guard hints.count > Self.hintsMax else { return }
    hints = hints.indices.filter { $0.isMultiple(of: 2) }.map { hints[$0] }
  }

  private func checkInvariants() {
    precondition(hints.count <= Self.hintsMax, "\(name) has too many hints")
    var previous: UInt64 = 0
    for hint in hints {
      precondition(hint.sequence > previous, "the hints of \(name) are out of order")
      precondition(hint.address - 1 <= head.address, "a hint of \(name) would skip unseen messages")
      previous = hint.sequence
    }
  }

  /// Returns the message as a dedicated log would have stored it.
  private func unwrap(_ stored: LoggedMessage, _ header: PooledMessage) -> LoggedMessage {
    var message = stored
    message.sequence = header.sequence
    message.subject = header.kind == .snapshot ? names.snapshots : names.frames
    message.payload.moveReaderIndex(forwardBy: PooledMessage.headerBytes)
    message.payload = message.payload.slice()
    return message
  }

  // MARK: Writing

  /// Updates `head` from the pool's leader, whose response may be stale.
  func refresh(reply: @escaping LogCallback<Void>) {
    logs.last(
      pool.log, subject: name, on: executor,
      reply: executor.confine(else: reply) { [self] stored in
        guard let stored else { return reply(.success(())) }
        guard let message = PooledMessage(stored) else {
          return reply(
            .failure(
              .refused(
                "message \(stored.sequence) of the log \(pool.log.text) is corrupt or was not "
                  + "written by Millrace; restore the log, or remove the message if another "
                  + "program published it"
              )))
        }
        observe(message)
        if message.kind == .snapshot { snapshot = (message.address, unwrap(stored, message)) }
        reply(.success(()))
      })
  }

  /// Appends a message if `head` is still the newest one, and replies with its sequence number.
  /// - Parameter id: must never be used after another predecessor, because NATS acknowledges a known ID unchecked.
  func append(
    _ kind: PooledMessage.Kind, _ payload: [ByteBuffer], id: String,
    reply: @escaping LogCallback<UInt64>
  ) {
    var message = head.successor(kind, id: id, bytes: payload.reduce(0) { $0 + $1.readableBytes })
    logs.append(
      [message.header] + payload, to: name, of: pool.log, if: .lastOfSubject(head.address),
      messageID: id, isRemoval: false, on: executor,
      reply: executor.confine(else: reply) { [self] address in
        message.address = address
        observe(message)
        reply(.success(message.sequence))
      })
  }

  // MARK: Reading

  private typealias Found = (header: PooledMessage, stored: LoggedMessage)

  /// Replies with the first batch that has messages from `sequence` on, or with none at the end of a replica. A corrupt
  /// message is omitted, so that the caller finds a gap.
  private func scan(
    from sequence: UInt64, at address: UInt64? = nil, snapshotsOnly: Bool = false, bytesMax: Int,
    reply: @escaping LogCallback<[Found]>
  ) {
    let hint = hints.partitionIndex { $0.sequence > sequence }
    logs.read(
      pool.log, subject: name, from: address ?? (hint > 0 ? hints[hint - 1].address : 1),
      bytesMax: bytesMax, on: executor,
      reply: executor.confine(else: reply) { [self] batch in
        guard let last = batch.last else { return reply(.success([])) }
        let all: [Found] = batch.compactMap { stored in PooledMessage(stored).map { ($0, stored) } }
        if let skipped = all.last(where: { $0.header.sequence < sequence }) {
          observe(skipped.header)
        }
        if let newest = all.last { observe(newest.header) }
        let found = all.filter { header, _ in
          header.kind == .moved
            || header.sequence >= sequence && (!snapshotsOnly || header.kind == .snapshot)
        }
        guard found.isEmpty else { return reply(.success(found)) }
        scan(
          from: sequence, at: last.sequence + 1, snapshotsOnly: snapshotsOnly, bytesMax: bytesMax,
          reply: reply)
      })
  }

  /// Like `ReplicatedLogs.read`. Replies with nil if the next message is in the dedicated log.
  func read(
    from sequence: UInt64, snapshotsOnly: Bool, bytesMax: Int,
    reply: @escaping LogCallback<[LoggedMessage]?>
  ) {
    scan(
      from: sequence, snapshotsOnly: snapshotsOnly, bytesMax: bytesMax,
      reply: onLocalSuccess(else: reply) { [self] found in
        guard found.first?.header.kind != .moved else { return reply(.success(nil)) }
        reply(
          .success(found.filter { $0.header.kind != .moved }.map { unwrap($0.stored, $0.header) }))
      })
  }

  /// Replies with the last snapshot part up to `head`.
  func lastSnapshot(reply: @escaping LogCallback<LoggedMessage?>) {
    let address = head.lastSnapshot
    guard address > 0 else { return executor.deliver(.success(nil), to: reply) }
    if let known = snapshot.take(), known.address == address {
      return executor.deliver(.success(known.message), to: reply)
    }
    scan(
      from: 0, at: address, bytesMax: 1,
      reply: onLocalSuccess(else: reply) { [self] found in
        if let (header, stored) = found.first, header.address == address {
          return reply(.success(unwrap(stored, header)))
        }
        // The replica lags, or a later owner has replaced the snapshot.
        refresh { _ in reply(.failure(.undecided("the shard's state snapshot cannot be read"))) }
      })
  }

  // MARK: Purging

  /// Learns from the oldest message how much has been purged.
  func measure(reply: @escaping LogCallback<Void>) {
    scan(
      from: 0, bytesMax: 1,
      reply: onLocalSuccess(else: reply) { [self] found in
        if let oldest = found.first { notePurge(below: oldest) }
        reply(.success(()))
      })
  }

  private func notePurge(below oldest: Found) {
    purgedBytes = max(purgedBytes, oldest.header.position - oldest.stored.payload.readableBytes)
    purgedBelow = max(purgedBelow, oldest.header.kind == .moved ? .max : oldest.header.sequence)
  }

  /// Deletes the messages below `sequence`. The limit is the address of a message that was read, which therefore stays.
  func purge(below sequence: UInt64, bytesMax: Int, reply: @escaping LogCallback<Void>) {
    measure(
      reply: onLocalSuccess(else: reply) { [self] in
        guard sequence > purgedBelow else { return reply(.success(())) }
        scan(
          from: sequence, bytesMax: bytesMax,
          reply: onLocalSuccess(else: reply) { [self] found in
            guard let kept = found.first,
              kept.header.kind == .moved
                ? kept.header.sequence < sequence : kept.header.sequence == sequence
            else { return reply(.failure(.undecided("the replica lacks message \(sequence)"))) }
            logs.purge(
              pool.log, subject: name, below: kept.header.address, on: executor,
              reply: executor.confine(else: reply) { [self] in
                notePurge(below: kept)
                reply(.success(()))
              })
          })
      })
  }
}
