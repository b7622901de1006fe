// Prints the warnings and skipped records of `--where` and `--select` on standard error.
import Wire

package struct FilterReporter {
  /// After this many skipped records, each page's are reported in one line.
  private static let listedMax = 20

  private var warnings: Set<String> = []
  private var listedCount = 0
  package init() {}

  /// Prints each distinct warning only once.
  package mutating func report(warnings new: [String], of stream: String) {
    for warning in new.map({ "\(stream): \($0)" }) where warnings.insert(warning).inserted {
      Messages.warning(warning)
    }
  }

  mutating func report(skipped: [JSONSlice], of stream: String) {
    let listed = skipped.prefix(Self.listedMax - listedCount)
    listedCount += listed.count
    for record in listed { Messages.warning("\(stream): skipped \(Self.describe(record))") }
    guard let last = skipped.dropFirst(listed.count).last else { return }
    Messages.warning(
      "\(stream): skipped \(Readable.count(skipped.count - listed.count, "more record")), up to "
        + Self.describe(last))
  }

  private static func describe(_ record: JSONSlice) -> String {
    let (offset, shard, message) = (record["offset"], record["shard"], record["message"])
    return "offset \(offset?.text ?? "?") of shard \(shard?.text ?? "?"): \(message?.text ?? "")"
  }
}
