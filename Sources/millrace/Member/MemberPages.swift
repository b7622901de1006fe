// Serves a standalone member's `/members` and `/metrics` endpoints.
import Engine
import Gateway
import Glibc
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
    buffer.writeString("{\"self\":\"\(core.id)\",\"local_health\":\(core.localHealthScore)")
    buffer.writeString(",\"view\":")
    if let view = core.view {
      buffer.writeString("{")
      EventLines.write(view, into: &buffer)
      buffer.writeString("}")
    } else {
      buffer.writeString("null")
    }
    buffer.writeString(",\"members\":[")
    for (index, member) in core.members.sorted(by: { $0.id < $1.id }).enumerated() {
      buffer.writeString(index > 0 ? ",\n" : "\n")
      buffer.writeString(
        "{\"id\":\"\(member.id)\",\"status\":\"\(member.status)\""
          + ",\"address\":\"\(member.endpoint)\",\"generation\":\(member.claim.generation)"
          + ",\"incarnation\":\(member.claim.incarnation),\"since\":\"")
      let age = (monotonic - member.since).milliseconds
      RFC3339.write(Timestamp(milliseconds: wall.milliseconds - age), into: &buffer)
      buffer.writeString("\",\"metadata\":")
      member.profile.metadata.writeJSON(into: &buffer)
      let keys = member.profile.keys.map { "\"\($0)\"" }.joined(separator: ",")
      buffer.writeString(",\"keys\":[\(keys)]}")
    }
    buffer.writeString("\n]}\n")
  }
}

// MARK: - Metrics
//
// Exports a member's protocol counters, socket counters and member counts for Prometheus.

enum MemberMetrics {
  static func samples(_ driver: MemberDriver) -> [MetricSample] {
    let core = driver.core
    return state(core) + packets(core.counters) + doings(core.counters) + sockets(driver.counters)
  }

  private static func state(_ core: Swim) -> [MetricSample] {
    var counts: [Status: Int] = [:]
    for member in core.members { counts[member.status, default: 0] += 1 }
    var samples = Status.allCases.map { status in
      MetricSample(
        "millrace_member_members", .gauge,
        "Number of known members by status, including this member.",
        labels: [("status", "\(status)")], value: Double(counts[status] ?? 0))
    }
    samples += [
      gauge("view_members", "Number of members in the latest view.", core.view?.members.count ?? 0),
      gauge(
        "local_health", "Lifeguard local health score, from 0 (healthy) to 8.",
        core.localHealthScore),
      gauge(
        "queued_rumours", "Number of gossip updates queued for transmission.", core.queuedRumours),
      MetricSample(
        "millrace_member_round_trip_seconds", .gauge,
        "Smoothed round-trip time of direct pings, in seconds.",
        value: Double((core.roundTrip ?? .zero).nanoseconds) / 1e9),
    ]
    return samples
  }

  private static func packets(_ counters: SwimCounters) -> [MetricSample] {
    var samples: [MetricSample] = []
    func both(_ name: String, _ help: String, _ received: UInt64, _ sent: UInt64) {
      samples += [("in", received), ("out", sent)].map { direction, count in
        counter(name, help, count, [("direction", direction)])
      }
    }
    both(
      "datagrams", "Datagrams sent and received, including invalid ones.",
      counters.datagramsReceived,
      counters.datagramsSent)
    both(
      "datagram_bytes", "Datagram bytes sent and received, excluding UDP and IP headers.",
      counters.datagramBytesReceived, counters.datagramBytesSent)
    both(
      "frames", "Frames sent and received over TCP.", counters.framesReceived, counters.framesSent)
    both(
      "frame_bytes", "Frame bytes sent and received over TCP.", counters.frameBytesReceived,
      counters.frameBytesSent)
    both(
      "rumours", "Gossip updates sent and received.", counters.rumoursReceived, counters.rumoursSent
    )
    for kind in PacketKind.allCases {
      for (direction, count) in [("in", counters.received[kind]), ("out", counters.sent[kind])] {
        samples.append(
          counter(
            "packets", "Packets sent and valid packets received, by kind.", count,
            [("direction", direction), ("kind", "\(kind)")]))
      }
    }
    samples += PacketRefusal.allCases.map { reason in
      counter(
        "refused_packets", "Packets rejected, by reason.", counters.refused[reason],
        [("reason", "\(reason)")])
    }
    return samples
  }

  private static func doings(_ counters: SwimCounters) -> [MetricSample] {
    EventKind.allCases.map { kind in
      counter(
        "events", "Membership events emitted, by kind.", counters.events[kind],
        [("event", "\(kind)")])
    } + [
      counter("probes", "Probes started, of all kinds.", counters.probes),
      counter(
        "probes_urgent", "Probes started because of a suspicion or other evidence of a failure.",
        counters.probesUrgent),
      counter(
        "probes_of_the_dead", "Pings sent to members that are marked dead.",
        counters.probesOfTheDead),
      counter("probes_failed", "Probes that received no response.", counters.probesFailed),
      counter(
        "probes_helped", "Probes that succeeded only over TCP or indirectly through other members.",
        counters.probesHelped),
      counter("accusations", "Suspicions raised by this member.", counters.accusations),
      counter("refutations", "Claims about this member that it refuted.", counters.refutations),
      counter(
        "stalls", "Times that this member detected that its own process had stalled.",
        counters.stalls),
      counter("syncs", "Full state exchanges with other members.", counters.syncs),
      counter("syncs_failed", "Full state exchanges that did not complete.", counters.syncsFailed),
      counter(
        "lifelines_lost",
        "Idle TCP connections, kept open to detect process exits, that were closed.",
        counters.lifelinesLost),
    ]
  }

  private static func sockets(_ counters: DriverCounters) -> [MetricSample] {
    [
      counter("sends_failed", "Datagrams that the kernel failed to send.", counters.sendsFailed),
      counter("refusals", "Datagrams sent to a port with no listener.", counters.refusals),
      counter(
        "impaired", "Datagrams dropped or delayed on purpose by --impair.", counters.impaired),
      counter("timers_late", "Timers that fired more than 100 ms late.", counters.timersLate),
      gauge(
        "streams_open",
        "Number of open TCP connections, including idle ones that detect process exits.",
        counters.streamsOpen),
      counter(
        "streams", "TCP connections opened, by initiator.", counters.streamsAccepted,
        [("opener", "other")]),
      counter(
        "streams", "TCP connections opened, by initiator.", counters.streamsOpened,
        [("opener", "self")]),
      counter(
        "streams_cut_off", "TCP connections closed because they exceeded a limit.",
        counters.streamsCutOff),
    ]
  }

  private static func counter(
    _ name: String, _ help: String, _ value: UInt64, _ labels: [(name: String, value: String)] = []
  ) -> MetricSample {
    MetricSample(
      "millrace_member_\(name)_total", .counter, help, labels: labels, value: Double(value))
  }

  private static func gauge(_ name: String, _ help: String, _ value: Int) -> MetricSample {
    MetricSample("millrace_member_\(name)", .gauge, help, value: Double(value))
  }
}

// MARK: - Member query
//
// Queries a running member with a single blocking HTTP request.

/// The reason why a query failed.
struct QueryFault: Error, CustomStringConvertible {
  var description: String
}

enum MemberQuery {
  private static let seconds = 5
  private static let bytesMax = 64 << 20

  /// Returns the keys of all alive or suspected members, according to the member at `address`.
  static func keys(at address: ListenAddress) throws(QueryFault) -> KeyCheck {
    let text = try get("/members", from: address)
    guard let json = try? JSONValue.parse(text), let members = json["members"]?.asArray else {
      throw QueryFault(description: "the response from \(address) is not from a Millrace member")
    }
    var known: [(id: String, keys: [KeyID])] = []
    for member in members {
      guard let id = member["id"]?.asString, let status = member["status"]?.asString,
        let keys = member["keys"]?.asArray
      else {
        throw QueryFault(description: "the response from \(address) is not from a Millrace member")
      }
      guard ["alive", "suspect"].contains(status) else { continue }
      known.append((id, keys.compactMap { $0.asString.flatMap { KeyID(hexadecimal: $0) } }))
    }
    return KeyCheck(members: known)
  }

  /// Returns the body of a 200 response, and throws for any other status.
  private static func get(
    _ path: String, from address: ListenAddress
  ) throws(QueryFault) -> ByteBuffer {
    func fault(_ what: String, _ code: CInt) -> QueryFault {
      QueryFault(description: "\(address): \(what): \(String(cString: strerror(code)))")
    }
    guard let target = try? address.resolved() else {
      throw QueryFault(description: "cannot resolve host \(address.host)")
    }
    let family = target.protocol == .inet6 ? AF_INET6 : AF_INET
    let descriptor = socket(family, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
    guard descriptor >= 0 else { throw fault("socket", errno) }
    defer { close(descriptor) }
    var maxWait = timeval(tv_sec: seconds, tv_usec: 0)
    for option in [SO_RCVTIMEO, SO_SNDTIMEO] {
      setsockopt(descriptor, SOL_SOCKET, option, &maxWait, socklen_t(MemoryLayout<timeval>.size))
    }
    guard target.withSockAddr({ connect(descriptor, $0, socklen_t($1)) }) == 0 else {
      throw fault("cannot connect to a member", errno)
    }
    let request = Array("GET \(path) HTTP/1.0\r\nHost: \(address)\r\n\r\n".utf8)
    guard send(descriptor, request, request.count, CInt(MSG_NOSIGNAL)) == request.count
    else { throw fault("send", errno) }
    var answer: [UInt8] = []
    var piece = [UInt8](repeating: 0, count: 64 << 10)
    while true {
      let count = recv(descriptor, &piece, piece.count, 0)
      if count < 0, errno == EINTR { continue }
      guard count >= 0 else { throw fault("cannot read the response", errno) }
      if count == 0 { break }
      answer += piece[..<count]
      guard answer.count <= bytesMax else { throw fault("the response is too large", EMSGSIZE) }
    }
    let lineEnd = Array("\r\n".utf8)
    let status = String(decoding: answer.prefix { $0 != lineEnd[0] }, as: UTF8.self)
    guard status.contains(" 200 ") else {
      throw QueryFault(description: "\(address) returned \(status)")
    }
    var place = 0
    while place + 4 <= answer.count, Array(answer[place..<(place + 4)]) != lineEnd + lineEnd {
      place += 1
    }
    return ByteBuffer(bytes: answer.dropFirst(place + 4))
  }
}

extension KeyID {
  /// Parses the eight hexadecimal digits that `list` prints.
  init?(hexadecimal text: String) {
    guard text.utf8.count == 8, !text.hasPrefix("+"), let value = UInt32(text, radix: 16) else {
      return nil
    }
    self.init(value)
  }
}
