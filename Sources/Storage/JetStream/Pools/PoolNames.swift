// The names of a pool's log and subjects.
import StorageCore
import Wire

extension PoolID {
  package static let prefix = "pool_"

  init?(_ log: ReplicatedLogName) {
    guard log.text.hasPrefix(Self.prefix),
      let number = UInt32(log.text.dropFirst(Self.prefix.count))
    else { return nil }
    self.init(UInt64(number))
  }

  var log: ReplicatedLogName { ReplicatedLogName("\(Self.prefix)\(number)") }
  var allSubjects: String { "pool.\(number).*" }
  static let retiredToken = "retired"
  var retiredSubject: String { "pool.\(number).\(Self.retiredToken)" }
  func subject(of log: ShardLogID) -> String { "pool.\(number).\(log.token)" }
}
