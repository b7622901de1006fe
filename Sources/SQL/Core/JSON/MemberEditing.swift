// Copies a JSON object while it changes some of its members.
import NIOCore
import Wire

enum MemberEdit {
  case keep, remove
  /// Has the JSON text of the new value.
  case replace(String)
}

extension ByteBuffer {
  /// - Parameter edit: Receives the name of each member.
  mutating func writeObject(_ object: RawBytes, edit: (RawBytes) -> MemberEdit) {
    writeASCII("{")
    let start = writerIndex
    var members = JSONMembers(object: object)
    while let member = members?.next() {
      let change = member.withName(edit)
      if case .remove = change { continue }
      writeStaticString(writerIndex > start ? ",\"" : "\"")
      writeBytes(member.rawName)
      writeStaticString("\":")
      if case .replace(let json) = change { writeString(json) } else { writeBytes(member.value) }
    }
    writeASCII("}")
  }
}
