// Handles the routes that export the erasure list, and apply an exported list after a restore.
import Engine
import Wire

enum ErasureListHandlers {
  /// `GET /v1/erasure-list`.
  nonisolated(nonsending) static func export(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let engine = request.engine
    request.respond(try await run(request) { try await engine.exportErasures().document })
  }

  /// `POST /v1/erasure-list`.
  nonisolated(nonsending) static func apply(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let engine = request.engine
    let list = try await request.document { body throws(Problem) in try parse(body) }
    let replay = try await run(request) { try await engine.applyErasures(list) }
    guard replay.excess == 0 else {
      let reason = """
        \(replay.applied) erasures were applied, but \(replay.excess) exceed their resource's \
        limit of pending keys. Send the list again when the pending erasures are done.
        """
      let details = ([reason] + replay.warnings).joined(separator: " ")
      throw Problem(CatalogError.limit(details), of: .stream)
    }
    request.respond(["applied": .int(replay.applied), "warnings": .texts(replay.warnings)])
  }

  private static func parse(_ body: JSONValue?) throws(Problem) -> ExportedErasures {
    do throws(InvalidErasureList) {
      return try ExportedErasures(body ?? .null)
    } catch {
      throw problem(error)
    }
  }

  private static func problem(_ error: any Error) -> Problem {
    if error is InvalidErasureList { return JSONFields.badValue("/erasures", "\(error)") }
    let failure = error as? CatalogError ?? CatalogError.failed("\(error)", applied: .maybe)
    return Problem(failure, of: .stream)
  }

  /// Runs `work` outside the event loop, because a list can be long.
  nonisolated(nonsending) private static func run<Value: Sendable>(
    _ request: Request, _ work: @escaping @Sendable () async throws -> Value
  ) async throws(Problem) -> Value {
    let executor = request.executor
    let result: Result<Value, any Error> = await request.wait { reply in
      Task.detached {
        let result: Result<Value, any Error>
        do { result = .success(try await work()) } catch { result = .failure(error) }
        executor.execute { reply(result) }
      }
    }
    return try result.mapError { problem($0) }.get()
  }
}
