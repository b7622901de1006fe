// Parses the body of an ack request without building a JSON tree, because it can contain 10,000 IDs.
import GatewayCore
import SubscriptionRuntime
import Wire

/// Parses `{"ack":["a1"],"nak":[{"ack_id":"a2","delay":"5s"}],"extend":[{"ack_id":"a3","by":"60s"}],
/// "term":[{"ack_id":"a4","reason":"bad"}]}`. Any invalid entry rejects the entire request.
struct SettlementParser {
  private(set) var settlement = Settlement()
  private let salt: UInt64
  private let entriesMax: Int
  private var entries = 0

  static let delay = Duration.zero...Duration.seconds(7 * 86_400)
  static let extensions = SubscriptionLimits.ackDeadline
  static let reasonCharactersMax = 255
  private static let lists = ["ack", "nak", "extend", "term"]

  /// - Parameter salt: The subscription's incarnation. IDs from other subscriptions fail their checksum.
  /// - Throws: `bad_json`, `bad_ack_id`, `unknown_field`, `missing_field`, `wrong_type`, `bad_value`, or
  ///   `batch_too_large` for more than `entriesMax` entries.
  static func read(
    _ bytes: UnsafeRawBufferPointer, salt: UInt64, entriesMax: Int
  ) throws(Problem) -> Settlement {
    var reader = SettlementParser(salt: salt, entriesMax: entriesMax)
    try reader.read(try JSONBody(bytes).value)
    return reader.settlement
  }

  private init(salt: UInt64, entriesMax: Int) {
    self.salt = salt
    self.entriesMax = entriesMax
  }

  private mutating func read(_ body: UnsafeRawBufferPointer) throws(Problem) {
    var seen: Set<String> = []
    let isObject = try JSONScanner.forEachMember(in: body) { name, range throws(Problem) in
      guard Self.lists.contains(name) else {
        throw JSONFields.unknown(JSONFields.pointer("", name), known: Self.lists)
      }
      guard seen.insert(name).inserted else { throw JSONFields.duplicate("/\(name)") }
      let list = UnsafeRawBufferPointer(rebasing: body[range])
      if name == "ack" { try readAcks(list) } else { try readEntries(list, name) }
      return true
    }
    guard isObject else { throw JSONFields.wrongType("", "an object") }
  }

  private mutating func readAcks(_ list: UnsafeRawBufferPointer) throws(Problem) {
    let isArray = try JSONScanner.forEachElement(in: list) { range throws(Problem) in
      try count()
      let text = UnsafeRawBufferPointer(rebasing: list[range])
      guard let id = ackID(text) else {
        throw Self.invalidID(text, "/ack/\(settlement.ack.count)")
      }
      settlement.ack.append(id)
      return true
    }
    guard isArray else { throw JSONFields.wrongType("/ack", "an array of ack_ids") }
  }

  /// Returns nil unless `value` is a valid ack ID of this subscription.
  @inline(__always)
  private func ackID(_ value: UnsafeRawBufferPointer) -> AckID? {
    guard value[0] == UInt8(ascii: "\"") else { return nil }
    if let text = JSONScanner.plainContent(of: value) {
      return try? AckID(text: text, salt: salt)
    }
    return JSONScanner.unescaped(value).withUnsafeBytes { try? AckID(text: $0, salt: salt) }
  }

  private mutating func count() throws(Problem) {
    entries += 1
    guard entries <= entriesMax else {
      throw Problem(
        .batchTooLarge, "A request can settle at most \(entriesMax) messages.",
        facts: Problem.limit("settle_entries_max", entriesMax))
    }
  }

  private static func invalidID(_ value: UnsafeRawBufferPointer, _ pointer: String) -> Problem {
    guard value[0] == UInt8(ascii: "\"") else { return JSONFields.wrongType(pointer, "an ack_id") }
    return Problem(
      .badAckID,
      "The value at \(pointer) is not a valid ack_id for this subscription. Send the ack_id of a "
        + "message that you received. No part of the request was applied.",
      facts: [("pointer", .text(pointer))])
  }

  // MARK: Entries of nak, extend and term

  private mutating func readEntries(
    _ list: UnsafeRawBufferPointer, _ name: String
  ) throws(Problem) {
    let details = name == "nak" ? ["delay", "reason"] : name == "extend" ? ["by"] : ["reason"]
    var index = 0
    let isArray = try JSONScanner.forEachElement(in: list) { range throws(Problem) in
      try count()
      let pointer = "/\(name)/\(index)"
      let entry = UnsafeRawBufferPointer(rebasing: list[range])
      let (id, texts) = try readEntry(entry, details, at: pointer)
      try add(id, texts, to: name, at: pointer)
      index += 1
      return true
    }
    guard isArray else { throw JSONFields.wrongType("/\(name)", "an array of objects") }
  }

  private func readEntry(
    _ entry: UnsafeRawBufferPointer, _ details: [String], at pointer: String
  ) throws(Problem) -> (AckID, [String: String]) {
    var id: AckID?
    var texts: [String: String] = [:]
    let isObject = try JSONScanner.forEachMember(in: entry) { name, range throws(Problem) in
      let value = UnsafeRawBufferPointer(rebasing: entry[range])
      let memberPointer = JSONFields.pointer(pointer, name)
      switch name {
      case "ack_id":
        guard id == nil else { throw JSONFields.duplicate(memberPointer) }
        guard let read = ackID(value) else { throw Self.invalidID(value, memberPointer) }
        id = read
      case _ where details.contains(name):
        guard texts[name] == nil else { throw JSONFields.duplicate(memberPointer) }
        guard value[0] == UInt8(ascii: "\"") else {
          throw JSONFields.wrongType(
            memberPointer, "a string", isNull: value[0] == UInt8(ascii: "n"))
        }
        texts[name] = String(decoding: JSONScanner.unescaped(value), as: UTF8.self)
      default: throw JSONFields.unknown(memberPointer, known: ["ack_id"] + details)
      }
      return true
    }
    guard isObject else {
      throw JSONFields.wrongType(pointer, "an object such as {\"ack_id\":\"a…\"}")
    }
    guard let id else { throw Self.missing("\(pointer)/ack_id") }
    return (id, texts)
  }

  private static func missing(_ pointer: String) -> Problem {
    Problem(.missingField, "\(pointer) is required.", facts: [("pointer", .text(pointer))])
  }

  private mutating func add(
    _ id: AckID, _ texts: [String: String], to list: String, at pointer: String
  ) throws(Problem) {
    let reason = texts["reason"] ?? ""
    guard reason.unicodeScalars.count <= Self.reasonCharactersMax else {
      throw JSONFields.badValue(
        "\(pointer)/reason", "a reason can have at most \(Self.reasonCharactersMax) characters.")
    }
    switch list {
    case "nak":
      let delay = try texts["delay"].map { text throws(Problem) in
        try JSONFields.duration(.string(text), at: "\(pointer)/delay", in: Self.delay)
      }
      settlement.nak.append(Settlement.Nak(id, delay: delay, reason: reason))
    case "extend":
      guard let text = texts["by"] else { throw Self.missing("\(pointer)/by") }
      let by = try JSONFields.duration(.string(text), at: "\(pointer)/by", in: Self.extensions)
      settlement.extend.append(Settlement.Extension(id, by: by))
    default: settlement.term.append(Settlement.Term(id, reason: reason))
    }
  }
}
