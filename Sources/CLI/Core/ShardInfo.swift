// Fetches the offsets and sizes of a stream's shards.
import Wire

struct ShardInfo {
  let index: Int
  let earliest: Int
  let tail: Int
  let bytes: Int

  var records: Int { tail - earliest }

  init?(_ json: JSONValue) {
    guard let index = json["shard"]?.asInteger, let earliest = json["earliest"]?.asCount,
      let tail = json["tail"]?.asCount
    else { return nil }
    (self.index, self.earliest, self.tail) = (Int(index), earliest, tail)
    bytes = json["bytes"]?.asCount ?? 0
  }
}

extension Client {
  func shards(of stream: String) throws(CommandError) -> [ShardInfo] {
    try list(ClientRequest.path("streams", stream, "shards")).compactMap(ShardInfo.init)
  }
}
