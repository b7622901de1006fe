// The calls that the server makes on a continuous worker.
//
// The server sends one `call` at a time, and the worker answers each with `returned`, whose body is a `Result`.
import NIOCore
import SQLErasure
import Wire

/// A request to a continuous worker. On the socket, it follows the number of its session.
package enum ContinuousCall: Sendable {
  /// Returns a `ContinuousPlan`.
  case validate(ContinuousDefinition)
  /// Returns a `SessionOpening`. The file is in the worker's working directory.
  case open(ContinuousDefinition, file: String, isTemporary: Bool)
  /// Returns a `StepResult`.
  case step(ContinuousStep)
  case replay([ByteBuffer])
  case commit(StateVersion)
  /// Returns a `RowsPage`.
  case rows(RowsRequest)
  case release(snapshot: Int)
  case close
  /// Returns a `StatementTrace`.
  case trace(ContinuousDefinition)
  /// Returns a `StateSearchProgress`.
  case search(StateErasureRequest?)
  /// Returns a `RetractionResult`.
  case retract(ContinuousStep)
  /// Returns a `StepResult`.
  case sweep(ContinuousStep.Sweep)

  /// Whether the session ends if this call fails.
  package var isFatalOnFailure: Bool {
    switch self {
    case .open, .step, .replay, .commit, .search, .retract, .sweep: true
    case .validate, .rows, .release, .close, .trace: false
    }
  }

  /// The frames that follow the message's body.
  package var attachments: [ByteBuffer] {
    switch self {
    case .step(let step), .retract(let step): step.batches.flatMap(\.records.chunk.buffers)
    default: []
    }
  }
}

/// The result of a call that returns no value.
package struct Acknowledgement: MessageField, Sendable {
  package init() {}
  package init(from body: inout ByteBuffer) {}
  package func write(to body: inout ByteBuffer) {}
}

extension ContinuousCall: MessageField {
  private enum Tag: UInt8, MessageField {
    case validate, open, step, replay, commit, rows, release, close, trace, search, retract, sweep
  }

  package func write(to body: inout ByteBuffer) {
    switch self {
    case .validate(let definition):
      body.put(Tag.validate)
      body.put(definition)
    case .open(let definition, let file, let isTemporary):
      body.put(Tag.open)
      body.put(definition)
      body.put(file)
      body.put(isTemporary)
    case .step(let step):
      body.put(Tag.step)
      body.put(step)
    case .replay(let changes):
      body.put(Tag.replay)
      body.put(changes)
    case .commit(let version):
      body.put(Tag.commit)
      body.put(version)
    case .rows(let request):
      body.put(Tag.rows)
      body.put(request)
    case .release(let snapshot):
      body.put(Tag.release)
      body.put(Int64(snapshot))
    case .close: body.put(Tag.close)
    case .trace(let definition):
      body.put(Tag.trace)
      body.put(definition)
    case .search(let request):
      body.put(Tag.search)
      body.put(request)
    case .retract(let later):
      body.put(Tag.retract)
      body.put(later)
    case .sweep(let sweep):
      body.put(Tag.sweep)
      body.put(sweep)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    switch try body.take(Tag.self) {
    case .validate: self = .validate(try body.take())
    case .open: self = try .open(body.take(), file: body.take(), isTemporary: body.take())
    case .step: self = .step(try body.take())
    case .replay: self = .replay(try body.take())
    case .commit: self = .commit(try body.take())
    case .rows: self = .rows(try body.take())
    case .release: self = .release(snapshot: Int(try body.take(Int64.self)))
    case .close: self = .close
    case .trace: self = .trace(try body.take())
    case .search: self = .search(try body.take(StateErasureRequest?.self))
    case .retract: self = .retract(try body.take())
    case .sweep: self = .sweep(try body.take())
    }
  }
}

extension RowsRequest: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(snapshot.map { Int64($0) })
    switch selection {
    case .key(let key):
      body.put(true)
      body.put(key)
    case .page(let after, let rowsMax, let bytesMax):
      body.put(false)
      body.put(after)
      body.put(Int64(rowsMax))
      body.put(Int64(bytesMax))
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let snapshot = try body.take(Int64?.self).map { Int($0) }
    if try body.take(Bool.self) {
      self.init(.key(try body.take()), snapshot: snapshot)
    } else {
      let page = try Selection.page(
        after: body.take(ByteBuffer?.self), rowsMax: Int(body.take(Int64.self)),
        bytesMax: Int(body.take(Int64.self)))
      self.init(page, snapshot: snapshot)
    }
  }
}
