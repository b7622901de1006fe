// The sessions of one continuous worker, and the calls that the server makes on them.
import CPlatform
import NIOCore
import Wire

final class WorkerSessions {
  private let limits: ContinuousLimits
  private let memoryBytesMax: Int
  private var sessions: [Int: ContinuousEngine] = [:]
  private var temporarySessions: Set<Int> = []

  init(_ limits: ContinuousLimits, memoryBytesMax: Int) {
    self.limits = limits
    self.memoryBytesMax = memoryBytesMax
  }

  /// Returns the response to a call.
  func perform(session id: Int, _ call: ContinuousCall) -> WorkerMessage {
    // The heap limit is for the whole process, so the other sessions must not count against it.
    SQLEngine.limitMemory(toBytes: SQLEngine.memoryUsedBytes + memoryBytesMax)
    if case .open(_, _, isTemporary: true) = call { temporarySessions.insert(id) }
    TemporaryFileQuota.setStateIsLasting(!temporarySessions.contains(id))
    let outcome = Result { () throws(SQLError) in try result(of: call, session: id) }
    var violation = TemporaryFileQuota.takeViolation()
    if case .failure(let error) = outcome {
      violation?.isSkippable = error.isSkippable
      if call.isFatalOnFailure { sessions[id] = nil }
    }
    if sessions[id] == nil { temporarySessions.remove(id) }
    // Closing a file can fail to write too, which must not be reported for the next call.
    _ = TemporaryFileQuota.takeViolation()
    // Page caches only speed up their sessions, so all of them together get the memory of one step.
    if SQLEngine.memoryUsedBytes > memoryBytesMax {
      for (other, session) in sessions where other != id { session.releaseMemory() }
      millrace_trim_heap()
    }
    return WorkerMessage(.returned) { body in
      switch outcome {
      case .success(let value):
        body.put(true)
        body.put(value)
      case .failure(let error):
        body.put(false)
        body.put(violation ?? error)
      }
    }
  }

  private func result(of call: ContinuousCall, session id: Int) throws(SQLError) -> any MessageField
  {
    switch call {
    case .validate(let definition): return try ContinuousEngine.validate(definition)
    case .open(let definition, let file, let isTemporary):
      let engine = try ContinuousEngine(
        definition, path: file, isTemporary: isTemporary, stateBytesMax: limits.stateBytesMax,
        recordBytesMax: limits.recordBytesMax)
      sessions[id] = engine
      return engine.opening
    case .step(let step): return try session(id).step(step, timeLimit: limits.timeLimit)
    case .rows(let request): return try session(id).rows(request)
    case .trace(let definition): return try ContinuousEngine.trace(definition)
    case .search(let request): return try session(id).search(request)
    case .retract(let later):
      return try session(id).retract(keeping: later, timeLimit: limits.timeLimit)
    case .sweep(let sweep): return try session(id).sweep(sweep)
    case .replay(let changes): try session(id).replay(changes)
    case .commit(let version): try session(id).commit(version)
    case .release(let snapshot): try session(id).release(snapshot: snapshot)
    case .close:
      sessions[id] = nil
      millrace_trim_heap()
    }
    return Acknowledgement()
  }

  private func session(_ id: Int) throws(SQLError) -> ContinuousEngine {
    guard let session = sessions[id] else { throw .sessionEnded }
    return session
  }
}
