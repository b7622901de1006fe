// Serves a standalone member's `/members` and `/metrics` endpoints.
import Engine
import Gateway
import Membership
import NIOCore
import Wire

enum MemberPages {
  static func make(for driver: MemberDriver, loopbackHostsOnly: Bool) -> StatusPages {
    let pages = StatusPages(loopbackHostsOnly: loopbackHostsOnly)
    pages.add("/members", contentType: "application/json") { [unowned driver] in
      writeMembers(driver.core, monotonic: MemberDriver.now, wall: SystemTime().now, into: &$0)
    }
    pages.add("/metrics", contentType: PrometheusText.contentType) { [unowned driver] in
      PrometheusText.write(MemberMetrics.samples(driver) + ProcessMetrics.samples, into: &$0)
    }
    return pages
  }

  static func writeMembers(
    _ core: Swim, monotonic: Instant, wall: Timestamp, into buffer: inout ByteBuffer
  ) {
    let members = core.members.sorted { $0.id < $1.id }.map { member -> JSONValue in
      let age = (monotonic - member.since).milliseconds
      return [
        "id": .text(member.id), "status": .text(member.status), "address": .text(member.endpoint),
        "generation": .integer(Int64(member.claim.generation)),
        "incarnation": .integer(Int64(member.claim.incarnation)),
        "since": .string(RFC3339.text(Timestamp(milliseconds: wall.milliseconds - age))),
        "metadata": member.profile.metadata.json,
        "keys": .array(member.profile.keys.map(JSONValue.text)),
      ]
    }
    let page: JSONValue = [
      "self": .text(core.id), "local_health": .integer(Int64(core.localHealthScore)),
      "view": core.view.map { .object($0.fields) } ?? .null, "members": [],
    ]
    page.write(into: &buffer)
    // Reopens the empty array to put each member on its own line, so that the page can be searched with grep.
    buffer.moveWriterIndex(to: buffer.writerIndex - "]}".utf8.count)
    for (index, member) in members.enumerated() {
      buffer.writeString(index > 0 ? ",\n" : "\n")
      member.write(into: &buffer)
    }
    buffer.writeString("\n]}\n")
  }
}
