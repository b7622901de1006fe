// Tests how a source's states replace each other and are removed, and how schemas are inferred.
import NIOCore
import Testing
import Wire

@testable import ConnectorRuntime
@testable import IO

@Suite struct `The states of a source` {
  private static let users =
    #"{"type":"STREAM","stream":{"stream_descriptor":{"name":"users"},"stream_state":{"a" : 1}}}"#
  private static let orders =
    #"{"type":"STREAM","stream":{"stream_descriptor":{"name":"orders","namespace":"n"}}}"#
  private static let legacy = #"{"type":"LEGACY","data":{"users":5}}"#

  private func states(_ texts: String...) -> SourceStates {
    var states = SourceStates()
    for text in texts {
      ByteBuffer(string: text).withUnsafeReadableBytes { bytes in
        if let state = StateLine(bytes) { states.apply(state) }
      }
    }
    return states
  }

  @Test func `legacy and typed states replace each other`() {
    #expect(states(Self.legacy, Self.users) == states(Self.users))
    #expect(states(Self.users, Self.orders, Self.legacy) == states(Self.legacy))
    #expect(String(buffer: states(Self.users, Self.legacy).document) == #"{"users":5}"#)
  }

  @Test func `removing a stream leaves the others unchanged`() {
    let orders = StreamName(namespace: "n", name: "orders")
    let all = states(Self.users, Self.orders).array
    #expect(SourceStates.position(all, without: [orders]) == states(Self.users).array)
    #expect(SourceStates.position(all, without: []) == all)
    let users = StreamName(namespace: nil, name: "users")
    #expect(SourceStates.position(all, without: [orders, users]) == nil)
  }

  @Test func `a stream is removed from a global state`() {
    func global(_ streams: String) -> ByteBuffer {
      states(
        #"{"type":"GLOBAL","global":{"shared_state":{"lsn":9007199254740993},"stream_states":["#
          + streams + #"]},"x":1.50}"#
      ).array
    }
    let users = #"{"stream_descriptor":{"name":"users"},"stream_state":{"k":1.0}}"#
    let orders = #"{"stream_descriptor":{"name":"orders"}}"#
    let gone: Set = [StreamName(namespace: nil, name: "orders")]
    for text in [users + "," + orders, orders + " , " + users, users] {
      #expect(SourceStates.position(global(text), without: gone) == global(users), "\(text)")
    }
    #expect(SourceStates.position(global(orders), without: gone) == global(""))
  }
}

@Suite struct `The columns of records` {
  private func columns(_ values: String...) -> (RecordColumns, [Bool]) {
    var columns = RecordColumns()
    var builder = FrameBuilder(valuesBytesHint: 100)
    for value in values {
      ByteBuffer(string: value).withUnsafeReadableBytes { builder.appendPlain($0) }
    }
    var news: [Bool] = []
    let frame = builder.finish().seal(
      shard: ShardID(1), baseOffset: Offset(0), epoch: Epoch(1),
      timestamp: Timestamp(milliseconds: 0))
    FrameChunk([frame]).forEachRecord(from: Offset(0)) { record in
      news.append(columns.add(record))
      return true
    }
    return (columns, news)
  }

  @Test func `grow with new fields and round-trip through a checkpoint`() {
    let (columns, news) = columns(
      #"{"id":1,"none":null}"#, #"{"id":2}"#, #"{"id":2.5}"#, #"{"id":3}"#, #"{"id":"x","t":[1]}"#,
      "17", #"{"id":null}"#)
    #expect(news == [true, false, true, false, true, true, false])
    let document: JSONValue = ["id": "string number", "t": "array", "value": "integer"]
    #expect(JSONValue.object(columns.document) == document)
    #expect(RecordColumns(.object(columns.document)) == columns)
    #expect(RecordColumns(["id": "word"]) == nil)
    let schema = columns.schema(key: [["t"], ["key", "inner"]])
    #expect(schema["properties"]?["id"] == ["type": ["null", "string", "number"]])
    #expect(schema["properties"]?["key"] == ["type": ["null", "string"]])
  }

  @Test func `are limited`() {
    let members = (0..<1500).map { "\"\($0)\":1" }.joined(separator: ",")
    let (columns, _) = columns("{\(members)}")
    #expect(columns.isFull && columns.document.count == 1000)
  }
}
