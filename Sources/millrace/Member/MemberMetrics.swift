// Exports a member's protocol counters, socket counters and member counts for Prometheus.
import Engine
import Membership
import Wire

enum MemberMetrics {
  static func samples(_ driver: MemberDriver) -> [MetricSample] {
    let core = driver.core
    return state(core) + packets(core.counters) + activity(core.counters) + sockets(driver.counters)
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

  private static func activity(_ counters: SwimCounters) -> [MetricSample] {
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
