// Parses and validates the fields `challenges` and `responses` of an inbox.
import Wire

extension ResponseRule {
  static let fields = ["when", "status"] + Format.allCases.map(\.rawValue)
  static let challengeFields = fields + ["method", "signed", "token"]
  private static let bodyBytesMax = 1024

  init(response fields: JSONFields, placeholders: [String] = []) throws(Problem) {
    self.init()
    conditions = try fields.fieldConditions()
    status = try fields.integer("status", in: 200...204) ?? 200
    for format in Format.allCases {
      let name = format.rawValue
      guard let value = fields[name] else { continue }
      guard self.format == nil else {
        throw fields.invalid(name, "give only one of text, json and xml.")
      }
      guard value.text().utf8.count <= Self.bodyBytesMax else {
        throw fields.invalid(name, "the limit is \(Self.bodyBytesMax) bytes.")
      }
      self.format = format
      switch format {
      case .text:
        body = try fields.template(fields.text(name) ?? "", in: name, extras: placeholders)
      case .json: body = try Self.parts(of: value, fields, placeholders)
      case .xml: body = [.text(try fields.text(name) ?? "")]
      }
    }
    guard status != 204 || body.isEmpty else {
      throw fields.invalid("status", "a response with the status 204 cannot have a body.")
    }
  }

  init(challenge fields: JSONFields, _ signatures: [SignatureFormat]) throws(Problem) {
    try self.init(response: fields, placeholders: ["hmac:/PATH"])
    // A challenge without conditions would discard every event.
    guard !conditions.isEmpty else { throw Problem(inbox: .missing(field: "challenges.when")) }
    method = try fields.choice("method", of: Method.self) ?? .post
    token = try fields.object("token", known: JSONFields.sourceFields)?.fieldSource(isStored: false)
    isSigned = try fields.flag("signed") ?? (token == nil)
    guard token == nil || !isSigned else {
      throw fields.invalid("token", "this field applies only to a challenge that is not signed.")
    }
    guard body.contains(where: { if case .hmac = $0 { true } else { false } }) else { return }
    guard isSigned, method == .post,
      signatures.allSatisfy({ $0.algorithm.keyKind == .hmac && $0.content.contains(.body) })
    else {
      throw JSONFields.badValue(
        fields.pointer,
        "{hmac:/PATH} requires a POST challenge whose body is signed with an HMAC. Otherwise any "
          + "client could have a forged event signed.")
    }
  }

  private static func parts(
    of value: JSONValue, _ fields: JSONFields, _ placeholders: [String]
  ) throws(Problem) -> [TemplatePart] {
    func list(_ items: [(label: String, value: JSONValue)]) throws(Problem) -> [TemplatePart] {
      var all: [TemplatePart] = []
      for (label, item) in items {
        all.append(.text(all.isEmpty ? label : "," + label))
        all += try parts(of: item, fields, placeholders)
      }
      return all
    }
    switch value {
    case .object(let members):
      let inner = try list(members.map { (JSONValue.string($0.name).text() + ":", $0.value) })
      return [.text("{")] + inner + [.text("}")]
    case .array(let elements):
      let inner = try list(elements.map { ("", $0) })
      return [.text("[")] + inner + [.text("]")]
    case .string(let text) where text.contains("{"):
      let parts = try fields.template(text, in: "json", extras: placeholders)
      guard parts.count == 1 else {
        throw fields.invalid("json", "a placeholder must be a whole string.")
      }
      return parts
    default: return [.text(value.text())]
    }
  }
}
