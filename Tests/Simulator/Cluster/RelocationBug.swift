// Bugs that each break one rule of relocations (docs/decisions/055-relocation.md), planted in the simulated servers.
import Engine
import NIOCore
import Wire

public enum RelocationBug: String, CaseIterable, Codable, Sendable {
  /// The marker that commits a relocation is appended without its condition.
  case unfencedRelocation
  /// A retired pool is deleted although shards are still in it.
  case poolDeletedEarly
  /// The bytes of a deleted log stay on the servers, as they do after a purge.
  case deletionOnlyPurges
}

extension LoggedMessage {
  /// Whether the message is the marker of a relocation.
  var endsLog: Bool {
    let header = PooledMessage(self) == nil ? 0 : PooledMessage.headerBytes
    return payload.readableBytesView.dropFirst(header).starts(with: "MRM1 ".utf8)
  }
}

extension SimLogServers {
  /// Returns the numbers of the shard's records whose values are in the files of the servers, with their logs.
  func storedRecords(of shard: ShardID) -> [(number: Int, log: String)] {
    let prefix = Array(PooledShardModel.valuePrefix(of: shard).utf8)
    var found: [(number: Int, log: String)] = []
    for (name, log) in logs.sorted(by: { $0.key < $1.key }) {
      for payload in log.purged + log.messages.map(\.payload) {
        payload.withUnsafeReadableBytes { bytes in
          for start in bytes.indices
          where bytes[start] == prefix[0] && bytes[start...].starts(with: prefix) {
            let digits = bytes[(start + prefix.count)...].prefix { $0 != UInt8(ascii: "\"") }
            if let number = Int(String(decoding: digits, as: UTF8.self)) {
              found.append((number, name))
            }
          }
        }
      }
    }
    return found
  }
}
