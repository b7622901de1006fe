// Fetches the offsets and sizes of a stream's shards.
import Wire

package struct ShardInfo {
  package let index: Int
  package let earliest: Int
  package let tail: Int
  package let bytes: Int

  package var records: Int { tail - earliest }

  package init?(_ json: JSONValue) {
    guard let index = json["shard"]?.asInteger, let earliest = json["earliest"]?.asCount,
      let tail = json["tail"]?.asCount
    else { return nil }
    (self.index, self.earliest, self.tail) = (Int(index), earliest, tail)
    bytes = json["bytes"]?.asCount ?? 0
  }
}

extension Client {
  package func shards(of stream: String) throws(CommandError) -> [ShardInfo] {
    try list(ClientRequest.path("streams", stream, "shards")).compactMap(ShardInfo.init)
  }
}
