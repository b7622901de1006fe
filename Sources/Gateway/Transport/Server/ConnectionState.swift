// The lifecycle of a client connection, as a state machine without I/O.

/// ```
/// open ──▶ halfClosed ──▶ draining ──▶ closed
///   └──────────┴─────────────┴───────▶ aborted
/// ```
/// `open` may also go straight to `draining`, and every state goes to `closed` when the peer resets the connection.
///
/// Invariants:
/// - Input reaches the HTTP session only while the connection is `open`.
/// - Output is accepted until the last flush of `draining`, and none of it is dropped on the way to `closed`.
/// - The server sends a FIN only after the kernel has every byte of output. Any earlier end is `aborted`, which sends
///   a TCP reset if output has begun, so a client never mistakes a truncated response for a complete one.
/// - Only a lack of progress (see `SendProgress`) or the server's stop timeout limits how long `draining` lasts.
/// - `closed` and `aborted` are final.
enum ConnectionState: Equatable {
  /// Both directions are in use.
  case open
  /// The peer has finished sending. The requests that arrived before still get their responses.
  case halfClosed
  /// The session has written its last byte. The remaining output is being delivered, and input is discarded.
  case draining(Drain)
  case closed
  case aborted

  struct Drain: Equatable {
    var step = Step.flushing
    var hasInputEnded: Bool
    /// The peer may still be sending, for example the body of a rejected request.
    let expectsInput: Bool
  }

  /// The location of the last byte of output. A drain passes through these steps in order.
  enum Step: Equatable {
    /// In the connection's own buffer, until the end of the event-loop iteration.
    case flushing
    /// In the channel's buffer, until the socket has room.
    case sending
    /// In the kernel's send buffer. Closing the socket now would make the kernel discard that buffer as soon as any
    /// input arrives.
    case delivering
    /// With the peer, which has until this tick to stop sending and read the response.
    case lingering(untilTick: UInt64)
  }

  var acceptsInput: Bool { if case .open = self { true } else { false } }

  /// Whether the session is still serving requests.
  var isServing: Bool {
    switch self {
    case .open, .halfClosed: true
    case .draining, .closed, .aborted: false
    }
  }

  var acceptsOutput: Bool {
    if case .draining(let drain) = self, case .flushing = drain.step { return true }
    return isServing
  }

  var isFinal: Bool {
    switch self {
    case .closed, .aborted: true
    case .open, .halfClosed, .draining: false
    }
  }

  var drain: Drain? { if case .draining(let drain) = self { drain } else { nil } }

  /// Whether all output has left the process, so that closing the socket truncates nothing.
  var isOutputComplete: Bool {
    switch drain?.step {
    case .delivering, .lingering: true
    case .flushing, .sending, nil: false
    }
  }

  /// Records the end of the peer's input. Returns true if the session must be notified.
  mutating func endInput() -> Bool {
    switch self {
    case .open:
      self = .halfClosed
      return true
    case .draining(var drain):
      drain.hasInputEnded = true
      self = .draining(drain)
      return false
    case .halfClosed, .closed, .aborted: return false
    }
  }

  /// Starts a graceful close. Returns false if the connection is already closing.
  mutating func beginDrain(expectsInput: Bool) -> Bool {
    guard isServing else { return false }
    self = .draining(Drain(hasInputEnded: !acceptsInput, expectsInput: expectsInput))
    return true
  }

  mutating func advanceDrain(to step: Step) {
    guard var drain else { preconditionFailure("\(self) cannot advance to \(step)") }
    switch (drain.step, step) {
    case (.flushing, .sending), (.sending, .delivering), (.delivering, .lingering): break
    default: preconditionFailure("\(drain.step) cannot advance to \(step)")
    }
    drain.step = step
    self = .draining(drain)
  }

  /// Ends the connection now: `closed` if its output is complete, otherwise `aborted`.
  mutating func terminate() {
    if !isFinal { self = isOutputComplete ? .closed : .aborted }
  }

  /// Records that the channel has closed, whichever side caused it.
  mutating func channelClosed() {
    if !isFinal { self = .closed }
  }
}
