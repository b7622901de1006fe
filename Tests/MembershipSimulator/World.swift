// The shared state of a simulation: the clock, the event queue, the trace and the first violation.
import Membership
import NIOCore
import Simulator

/// A failed invariant check.
package struct Violation: Sendable {
  package var invariant: String
  package var detail: String
  /// Simulated seconds since the start.
  package var seconds: Double
}

enum SimulationEvent {
  case wake(Process, Int64)
  /// A delayed input reaches a process.
  case input(Process, Input)
  /// A datagram reaches a host, whichever process runs there by then.
  case datagram(ByteBuffer, from: Int, to: Int)
  /// An ICMP "port unreachable" error arrives.
  case unreachable(Process, Endpoint)
  /// A connection attempt reaches its host.
  case connectArrived(Connection)
  case established(Connection)
  case connectFailed(Connection, StreamEnd)
  /// The first queued item in one direction of a connection is due.
  case line(Connection, Int)
  case freeze(Process, Int64)
  case thaw(Process)
  case boot(Int)
  case injector
}

final class World {
  /// Nanoseconds since the start of the simulation.
  private(set) var now: Int64 = 0
  var queue = EventQueue<SimulationEvent>()
  let trace: Trace
  private(set) var violation: Violation?

  init(trace: Trace) { self.trace = trace }

  func add(_ event: SimulationEvent, after delay: Int64) {
    queue.add(event, at: now + max(0, delay))
  }

  /// Advances the clock to the next event and returns it. If none is due by `end`, advances to `end` and returns nil.
  func next(until end: Int64) -> SimulationEvent? {
    guard let due = queue.nextDue, due <= end, let next = queue.next() else {
      now = max(now, end)
      return nil
    }
    precondition(next.due >= now, "something was due at \(next.due), and it is \(now)")
    now = next.due
    return next.entry
  }

  func note(_ text: @autoclosure () -> String) {
    guard violation == nil else { return }
    trace.line("\(stamp) \(text())")
  }

  private var stamp: String {
    let microseconds = String(now / 1000 % 1_000_000)
    return "\(now / 1_000_000_000)."
      + String(repeating: "0", count: 6 - microseconds.count) + microseconds
  }

  func violate(_ invariant: String, _ detail: @autoclosure () -> String) {
    guard violation == nil else { return }
    let detail = detail()
    note("VIOLATION \(invariant): \(detail)")
    violation = Violation(
      invariant: invariant, detail: detail, seconds: Double(now / 1_000_000) / 1000)
  }
}
