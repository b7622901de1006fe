// One entry of the erasure list, and the exported form of the whole list. See docs/dev/formats.md.
import NIOCore
import Wire

/// An erasure with everything that is needed to repeat it in a restored store. It has hashes in place of the keys.
package struct ListedErasure: Sendable {
  package enum Kind: String, Sendable { case stream, table, view, query }

  private static let digestBytes = 32

  package let kind: Kind
  package let name: String
  let incarnation: UInt64
  let createdAt: Timestamp
  /// The latest restore of the stream before the erasure. `ends` refers to the offsets after that restore.
  let restoreID: UInt64?
  let id: UInt64
  let requestedAt: Timestamp
  let keys: [ErasedKey]
  let ends: [Offset]
  /// Includes the members of later releases.
  package let value: JSONValue

  /// Identifies the erasure in the catalog and in the bucket. Applying it to a restored store does not change this key.
  package var key: String { Self.key(id: id, name: name, keys: keys) }
  package var encoded: [UInt8] { Array(value.text().utf8) }

  static func key(id: UInt64, name: String, keys: [ErasedKey]) -> String {
    let bytes = Array(name.utf8) + (keys.first?.digest ?? [])
    return "\(id)-\(String(bytes.withUnsafeBytes { KeyHash.xxh64($0) }, radix: 16))"
  }

  /// Returns the time of the erasure that has `key`, because an ID comes from the clock.
  package static func time(ofKey key: String) -> Timestamp? {
    Int64(key.prefix { $0 != "-" }).map { Timestamp(milliseconds: $0) }
  }

  init(_ erasure: StreamErasures.Pending, of stream: Stream) {
    (kind, name, incarnation) = (.stream, stream.name, stream.incarnation)
    (createdAt, restoreID) = (stream.createdAt, stream.restores.latestID)
    (id, requestedAt) = (erasure.listedID, erasure.summary.requestedAt)
    (keys, ends) = (erasure.keys, erasure.ends)
    var hashes = ByteBuffer()
    for key in erasure.keys {
      hashes.writeInteger(key.hash, endianness: .little)
      hashes.writeBytes(key.digest)
    }
    let restore: JSONValue = stream.restores.latestID.map { .string(String($0)) } ?? .null
    var members: JSONObject = [
      "type": .string(Kind.stream.rawValue), "name": .string(stream.name),
      "incarnation": .string(String(stream.incarnation)), "created_at": .time(stream.createdAt),
      "restore": restore, "id": .string(String(erasure.listedID)),
      "requested_at": .time(erasure.summary.requestedAt),
      "ends": .texts(erasure.ends.map(\.description)),
      "hashes": .string(hashes.withUnsafeReadableBytes { Base64.encode($0) }),
    ]
    let checksum = Self.checksum(of: members)
    members["checksum"] = .string(checksum)
    value = .object(members)
  }

  /// Returns nil if the value is corrupt.
  package init?(_ value: JSONValue) {
    func number(_ value: JSONValue?) -> UInt64? {
      value?.asString.flatMap { Int64($0) }.flatMap { UInt64(exactly: $0) }
    }
    guard let members = value.asObject, members["checksum"]?.asString == Self.checksum(of: members),
      let kind = members["type"]?.asString.flatMap({ Kind(rawValue: $0) }),
      let name = members["name"]?.asString, let incarnation = number(members["incarnation"]),
      let createdAt = members["created_at"]?.asString.flatMap({ RFC3339.parse($0) }),
      let requestedAt = members["requested_at"]?.asString.flatMap({ RFC3339.parse($0) }),
      let id = number(members["id"]), id > 0, id < 1 << 48,
      let ends = members["ends"]?.asArray?.compactMap({ number($0) }),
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
    (self.kind, self.name, self.incarnation) = (kind, name, incarnation)
    (self.createdAt, restoreID) = (createdAt, number(members["restore"]))
    (self.id, self.requestedAt) = (id, requestedAt)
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

  /// Whether the erasure was made in this very stream, and not in another one with its name.
  func wasMade(in stream: StoredStream) -> Bool {
    stream.name == name && stream.incarnation == incarnation && stream.createdAt == createdAt
      && stream.shards.count == ends.count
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
