// Limits the memory of the large batches that have been parsed and wait to be stored.
import GatewayCore
import Synchronization

/// The transport limits request bodies as they were sent, but a compressed body can expand a thousandfold. Parsing
/// itself needs no budget, because the number of threads limits it. Thread-safe.
final class BatchMemory: Sendable {
  private static let bytesMax = 256 << 20

  /// Returns its bytes to the budget when it is released.
  final class Reservation: Sendable {
    private let memory: BatchMemory
    private let bytes: Int

    fileprivate init(_ bytes: Int, of memory: BatchMemory) {
      (self.memory, self.bytes) = (memory, bytes)
    }

    deinit { memory.usedBytes.subtract(bytes, ordering: .relaxed) }
  }

  private let usedBytes = Atomic(0)

  /// A batch that is larger than the whole budget succeeds while it is the only one.
  /// - Throws: `overloaded`
  static func reserve(_ bytes: Int, for request: Request) throws(Problem) -> Reservation {
    try reserve(bytes, in: request.loop.gateway)
  }

  static func reserve(_ bytes: Int, in gateway: Gateway) throws(Problem) -> Reservation {
    let memory = gateway.attachments.value { BatchMemory() }
    let (before, after) = memory.usedBytes.add(bytes, ordering: .relaxed)
    let reservation = Reservation(bytes, of: memory)
    guard before == 0 || after <= bytesMax else {
      throw Problem(
        .overloaded,
        "Batches that wait to be stored have reached the memory limit of \(bytesMax) bytes. "
          + "Nothing was appended; retry later.",
        facts: Problem.limit("held_batch_bytes_max", bytesMax))
    }
    return reservation
  }
}
