// One entry of the erasure list, and the exported form of the whole list. See docs/dev/formats.md.
import NIOCore
import Wire

/// An erasure with everything that is needed to repeat it in a restored store. It has hashes in place of the keys.
/// The revocation of a token and the copies that an erasure has left are listed too, with a name as the only key.
package struct ListedErasure: Sendable {
  enum Kind: String, Sendable { case stream, table, view, query, token, copies }

  /// Tells a resource from all others with its name, even those of other stores.
  struct Identity: Hashable, Sendable {
    var name: String
    var incarnation: UInt64
    var createdAt: Timestamp
  }

  private static let digestBytes = 32

  let kind: Kind
  let resource: Identity
  /// The stream that `ends` refers to: the resource itself, or its input. Nil for the keys of a view's rows.
  let stream: Identity?
  /// The latest restore of `stream` before the erasure. `ends` refers to the offsets after that restore.
  let restoreID: UInt64?
  let id: UInt64
  let requestedAt: Timestamp
  let keys: [ErasedKey]
  let ends: [Offset]
  /// Includes the members of later releases.
  let value: JSONValue

  var name: String { resource.name }
  /// Identifies the erasure in the catalog and in the bucket. Applying it to a restored store does not change this key.
  package var key: String { Self.key(kind, name, id: id, keys: keys) }
  package var encoded: [UInt8] { Array(value.text().utf8) }

  static func key(_ kind: Kind, _ name: String, id: UInt64, keys: [ErasedKey]) -> String {
    let bytes = Array("\(kind.rawValue)/\(name)".utf8) + (keys.first?.digest ?? [])
    return "\(id)-\(String(bytes.withUnsafeBytes { KeyHash.xxh64($0) }, radix: 16))"
  }

  /// Returns the time of the erasure that has `key`, because an ID comes from the clock.
  package static func time(ofKey key: String) -> Timestamp? {
    Int64(key.prefix { $0 != "-" }).map { Timestamp(milliseconds: $0) }
  }

  init(_ erasure: StreamErasures.Pending, of stream: Stream) {
    self.init(
      .stream, Identity(stream), erasure.summary, keys: erasure.keys, ends: erasure.ends, in: stream
    )
  }

  init(_ revocation: Revocation, of token: Token) {
    let id = UInt64(clamping: revocation.time.milliseconds)
    self.init(
      .token, Identity(name: token.name, incarnation: 0, createdAt: token.createdAt),
      ErasureSummary(id, keyCount: 1, requestedAt: revocation.time, completedAt: nil, missedBy: []),
      keys: [ErasedKey(Array(token.name.utf8), salt: StreamErasures.salt(of: id))], ends: [],
      in: nil, details: revocation.successor.map { ["successor": .string($0)] } ?? [:])
  }

  init(copies: JSONValue, ofErasure id: UInt64, in stream: Stream) {
    let time = Timestamp(milliseconds: Int64(clamping: id))
    self.init(
      .copies, Identity(stream),
      ErasureSummary(id, keyCount: 1, requestedAt: time, completedAt: nil, missedBy: []),
      keys: [ErasedKey(Array(stream.name.utf8), salt: StreamErasures.salt(of: id))], ends: [],
      in: nil, details: ["copies": copies])
  }

  var revocation: Revocation? {
    kind == .token
      ? Revocation(of: name, successor: value["successor"]?.asString, at: requestedAt) : nil
  }

  init(
    _ kind: Kind, _ resource: Identity, _ summary: ErasureSummary, keys: [ErasedKey],
    ends: [Offset], in stream: Stream?, details: JSONObject = [:]
  ) {
    (self.kind, self.resource) = (kind, resource)
    (self.stream, restoreID) = (stream.map { Identity($0) }, stream?.restores.latestID)
    (id, requestedAt) = (summary.id, summary.requestedAt)
    (self.keys, self.ends) = (keys, ends)
    var hashes = ByteBuffer()
    for key in keys {
      hashes.writeInteger(key.hash, endianness: .little)
      hashes.writeBytes(key.digest)
    }
    let restore: JSONValue = (stream?.restores.latestID).map { .string(String($0)) } ?? .null
    var members: JSONObject = [
      "type": .string(kind.rawValue), "restore": restore, "id": .string(String(summary.id)),
      "requested_at": .time(summary.requestedAt), "ends": .texts(ends.map(\.description)),
      "hashes": .string(hashes.withUnsafeReadableBytes { Base64.encode($0) }),
    ]
    resource.store(in: &members, prefix: "")
    if kind != .stream, let stream { Identity(stream).store(in: &members, prefix: "input_") }
    for (name, value) in details { members[name] = value }
    let checksum = Self.checksum(of: members)
    members["checksum"] = .string(checksum)
    value = .object(members)
  }

  /// Returns nil if the value is corrupt.
  init?(_ value: JSONValue) {
    guard let members = value.asObject, members["checksum"]?.asString == Self.checksum(of: members),
      let kind = members["type"]?.asString.flatMap({ Kind(rawValue: $0) }),
      let resource = Identity(in: members, prefix: ""),
      let requestedAt = members["requested_at"]?.asString.flatMap({ RFC3339.parse($0) }),
      let id = members["id"]?.decimal, id > 0, id < 1 << 48,
      let ends = members["ends"]?.asArray?.compactMap({ $0.decimal }),
      ends.count == members["ends"]?.asArray?.count,
      let bytes = members["hashes"]?.asString.flatMap({ Base64.decode($0) })
    else { return nil }
    var hashes = ByteBuffer(bytes: bytes)
    var keys: [ErasedKey] = []
    repeat {
      guard let hash = hashes.readInteger(endianness: .little, as: UInt64.self),
        let digest = hashes.readBytes(length: Self.digestBytes)
      else { return nil }
      keys.append(ErasedKey(hash: hash, salt: StreamErasures.salt(of: id), digest: digest))
    } while hashes.readableBytes > 0
    (self.kind, self.resource) = (kind, resource)
    stream = kind == .stream ? resource : Identity(in: members, prefix: "input_")
    (restoreID, self.id, self.requestedAt) = (members["restore"]?.decimal, id, requestedAt)
    (self.keys, self.ends) = (keys, ends.map { Offset($0) })
    self.value = value
  }

  package init?(decoding bytes: [UInt8]) {
    guard let value = try? JSONValue.parse(ByteBuffer(bytes: bytes)) else { return nil }
    self.init(value)
  }

  /// Does not depend on the order of the members or on white space, so JSON tools can split a list.
  private static func checksum(of members: JSONObject) -> String {
    let sorted = members.members.filter { $0.name != "checksum" }.sorted { $0.name < $1.name }
    let text = JSONValue.object(JSONObject(sorted.map { ($0.name, $0.value) })).text()
    return String(Array(text.utf8).withUnsafeBytes { CRC32C.checksum($0) }, radix: 16)
  }

  /// Whether `ends` refers to this very stream, and not to another one with its name.
  func wasMade(in other: StoredStream) -> Bool {
    stream == Identity(name: other.name, incarnation: other.incarnation, createdAt: other.createdAt)
      && other.shards.count == ends.count
  }
}

extension ListedErasure.Kind {
  init(_ kind: ContinuousQuery.Kind) {
    switch kind {
    case .query: self = .query
    case .view: self = .view
    case .table: self = .table
    }
  }
}

extension ListedErasure.Identity {
  fileprivate init(_ stream: Stream) {
    self.init(name: stream.name, incarnation: stream.incarnation, createdAt: stream.createdAt)
  }

  init(of query: StoredQuery) {
    self.init(name: query.name, incarnation: query.incarnation, createdAt: query.createdAt)
  }

  fileprivate init?(in members: JSONObject, prefix: String) {
    guard let name = members[prefix + "name"]?.asString,
      let incarnation = members[prefix + "incarnation"]?.decimal,
      let createdAt = members[prefix + "created_at"]?.asString.flatMap({ RFC3339.parse($0) })
    else { return nil }
    self.init(name: name, incarnation: incarnation, createdAt: createdAt)
  }

  fileprivate func store(in members: inout JSONObject, prefix: String) {
    members[prefix + "name"] = .string(name)
    members[prefix + "incarnation"] = .string(String(incarnation))
    members[prefix + "created_at"] = JSONValue.time(createdAt)
  }
}

extension JSONValue {
  fileprivate var decimal: UInt64? {
    asString.flatMap { Int64($0) }.flatMap { UInt64(exactly: $0) }
  }
}

/// The reason that an exported list is rejected. Nothing was changed.
package struct InvalidErasureList: Error, CustomStringConvertible {
  package let description: String
}

package struct ExportedErasures: Sendable {
  private static let format: Int64 = 1

  /// The ID that a store shares with its backups. Nil if it could not be stored yet.
  let listID: String?
  package let exportedAt: Timestamp
  package let erasures: [ListedErasure]

  package var document: JSONObject {
    [
      "format": .integer(Self.format), "list_id": listID.map(JSONValue.string) ?? .null,
      "exported_at": .time(exportedAt), "erasures": .array(erasures.map(\.value)),
    ]
  }
}

extension ExportedErasures {
  package init(_ value: JSONValue) throws(InvalidErasureList) {
    guard value["format"]?.asInteger == Self.format, let entries = value["erasures"]?.asArray,
      let time = value["exported_at"]?.asString.flatMap({ RFC3339.parse($0) })
    else {
      throw InvalidErasureList(
        description: "the document is not an erasure list in a format that this version supports. "
          + "Create one with `millrace erasures export`.")
    }
    var erasures: [ListedErasure] = []
    for (index, entry) in entries.enumerated() {
      guard let erasure = ListedErasure(entry) else {
        throw InvalidErasureList(
          description: "the entry at index \(index) of the erasure list is corrupt. Copy or export "
            + "the list again.")
      }
      erasures.append(erasure)
    }
    self.init(listID: value["list_id"]?.asString, exportedAt: time, erasures: erasures)
  }
}
