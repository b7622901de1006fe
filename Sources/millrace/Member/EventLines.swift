// Formats membership events as JSON lines.
import Membership
import NIOCore
import Wire

enum EventLines {
  /// Returns the line with its line break. `own` is the ID of the local member.
  static func line(_ event: Event, own: MemberID, at time: Timestamp) -> ByteBuffer {
    func about(_ member: Member, by accuser: MemberID? = nil) -> ByteBuffer {
      var fields = fields(member.claim, at: member.endpoint)
      fields["metadata"] = member.profile.metadata.json
      fields["by"] = accuser.map(JSONValue.text)
      return line("\(event.kind)", member: member.id, at: time, fields)
    }
    switch event {
    case .joined(let member), .refuted(let member), .died(let member), .left(let member),
      .updated(let member):
      return about(member)
    case .suspected(let member, let accuser): return about(member, by: accuser)
    case .view(let view): return line("view", at: time, view.fields)
    case .superseded(let claim, let endpoint):
      return line("superseded", member: own, at: time, ["by": .object(fields(claim, at: endpoint))])
    }
  }

  /// Returns the line that reports how many lines were dropped for a slow reader.
  static func lost(_ count: Int, at time: Timestamp) -> ByteBuffer {
    line("lost", at: time, ["count": .integer(Int64(count))])
  }

  private static func fields(_ claim: Claim, at endpoint: Endpoint) -> JSONObject {
    [
      "generation": .integer(Int64(claim.generation)),
      "incarnation": .integer(Int64(claim.incarnation)), "address": .text(endpoint),
    ]
  }

  private static func line(
    _ event: String, member: MemberID? = nil, at time: Timestamp, _ fields: JSONObject
  ) -> ByteBuffer {
    var object: JSONObject = ["event": .string(event)]
    object["member"] = member.map(JSONValue.text)
    object["at"] = .string(RFC3339.text(time))
    for (name, value) in fields { object[name] = value }
    var line = ByteBuffer()
    JSONValue.object(object).write(into: &line)
    line.writeString("\n")
    return line
  }
}

extension View {
  var fields: JSONObject {
    let digits = String(id, radix: 16)
    let padded = String(repeating: "0", count: 16 - digits.count) + digits
    return ["id": .string(padded), "members": .array(members.map(JSONValue.text))]
  }
}

extension Metadata {
  var json: JSONValue { .object(JSONObject(pairs.map { ($0.name, .string($0.value)) })) }
}

extension JSONValue {
  static func text(_ value: some Any) -> JSONValue { .string("\(value)") }
}
