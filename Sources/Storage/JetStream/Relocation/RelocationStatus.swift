// What a relocation is doing or waiting for, in the words of an erasure's status.
import StorageCore
import Wire

enum RelocationStatus: Error {
  case starting
  case queued
  case searching(at: Offset, end: Offset)
  case copying(at: Offset, end: Offset)
  case deleting
  case noSpace(bytes: Int, limit: String)
  case failed(action: String, reason: String)
  case missingRecords(before: Offset)
  case replicasBehind(log: String, servers: [String])
  case poolInUse(PoolID, shards: [ShardID])
  case unusedLog(String)
  indirect case sweeping(RelocationStatus, poolsLeft: Int)

  static func notEnabled(_ error: MetaError) -> RelocationStatus {
    .failed(action: "record the first relocation in the catalog", reason: "\(error)")
  }
}

extension RelocationStatus: CustomStringConvertible {
  var description: String {
    switch self {
    case .starting: "The shard is about to be copied to a new log in NATS."
    case .queued: "The shard's node is copying another shard first."
    case .searching(let offset, let end):
      "The search for the records has reached offset \(offset) of \(end)."
    case .copying(let offset, let end):
      "The copy of the shard to a new log in NATS has reached offset \(offset) of \(end)."
    case .deleting:
      "NATS has not deleted the shard's former log yet. A running backup postpones the deletion."
    case .noSpace(let bytes, let limit):
      "NATS has no space for a copy of the shard, which needs \(bytes) bytes on each replica: "
        + "\(limit)."
    case .failed(let action, let reason): "The last attempt to \(action) failed: \(reason)."
    case .missingRecords(let end):
      "The shard cannot be copied, because NATS lacks records before offset \(end). Restore them, "
        + "or trim the shard up to that offset."
    case .replicasBehind(let log, let servers):
      "The log \(log) is not deleted while a replica is unreachable or behind, because that NATS "
        + "server could keep its files. Check \(servers.joined(separator: ", "))."
    case .poolInUse(let pool, let shards):
      "The log \(pool.log.text) in NATS is deleted once its other shards have been copied out of "
        + "it. Shards left: \(shards.count)"
        + (shards.first.map { ", such as the shard with the ID \($0)." } ?? ".")
    case .unusedLog(let log):
      "NATS still has the log \(log), which no resource uses. If its deletion was interrupted, it "
        + "is deleted after an hour. A running backup postpones that."
    case .sweeping(let status, let count):
      status.description + (count > 0 ? " Pools left to check: \(count)." : "")
    }
  }
}
