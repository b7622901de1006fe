// Brings the tables and views of an ad-hoc statement to the same commit of their source.
import IO
import NIOCore
import Wire

/// Each table and view pins its rows first. The source then names a later commit, and the changes up to that commit
/// are laid over the pinned rows, so no table has to wait for a statement. Confined to the request's event loop.
final class StatementCommit {
  /// Bounds the memory for the changes, which are those of the last moments or of one transaction.
  private static let bytesMax = 64 << 20

  private let request: Request
  private let queries: Queries
  private let tables: [ViewTable]
  private var pinned: [[Offset]] = []
  private var byteCount = 0
  private let reply: (Problem?) -> Void

  /// Calls `reply` with nil once the tables can be scanned.
  static func align(
    _ tables: [ViewTable], for request: Request, reply: @escaping (Problem?) -> Void
  ) {
    guard let queries = try? request.queries(), queries.needsCommit(of: tables.map(\.stream)) else {
      return reply(nil)
    }
    StatementCommit(tables, request, queries, reply).pinNext()
  }

  private init(
    _ tables: [ViewTable], _ request: Request, _ queries: Queries,
    _ reply: @escaping (Problem?) -> Void
  ) {
    (self.tables, self.request, self.queries, self.reply) = (tables, request, queries, reply)
  }

  private func pinNext() {
    guard pinned.count == tables.count else {
      return tables[pinned.count].pin { [self] result in
        switch result {
        case .failure(let problem): reply(problem)
        case .success(let offsets):
          pinned.append(offsets)
          pinNext()
        }
      }
    }
    queries.findCommit(of: tables.map(\.stream), from: pinned, on: request.executor) {
      [self] ends in
      guard let ends else { return fail("A view did not reach the commit of the other inputs") }
      let parts = tables.indices.flatMap { table in
        zip(pinned[table], ends[table]).enumerated().filter { $1.0 < $1.1 }.map {
          Part(table: tables[table], shard: $0, offsets: $1.0..<$1.1)
        }
      }
      read(parts[...])
    }
  }

  private struct Part {
    var table: ViewTable
    var shard: Int
    var offsets: Range<Offset>
  }

  private func read(_ parts: ArraySlice<Part>) {
    guard let part = parts.first else { return reply(nil) }
    let shard = part.table.stream.shards[part.shard]
    let start = request.executor.confine { [self] (_: Void) in
      guard shard.tail >= part.offsets.upperBound else { return fail("A shard cannot be reached") }
      guard shard.earliest <= part.offsets.lowerBound else { return fail("Changes were trimmed") }
      var bounds = TableScan(id: 0, stream: part.table.stream.name)
      bounds.shards = Int64(part.shard)...Int64(part.shard)
      bounds.offsets =
        Int64(part.offsets.lowerBound.rawValue)...Int64(part.offsets.upperBound.rawValue - 1)
      let scan = StreamScan(bounds, of: StreamSnapshot(part.table.stream), on: request.loop.tails)
      read(scan, parts)
    }
    request.loop.tails.source.refresh([shard], on: request.executor) { _ in start(()) }
  }

  private func read(_ scan: StreamScan, _ parts: ArraySlice<Part>) {
    scan.next { [self] result in
      // The scan can reply before it returns, and must not be entered again then.
      let proceed = request.executor.confine { [self] (_: Void) in
        if case .success(let batch?) = result, byteCount <= Self.bytesMax {
          byteCount += batch.chunk.byteCount
          parts.first?.table.overlay(batch)
          return read(scan, parts)
        }
        scan.end()
        switch result {
        case .failure(let problem): reply(problem)
        case .success(nil) where scan.trimmedCount == 0: read(parts.dropFirst())
        case .success: fail("The source is in the middle of a large transaction")
        }
      }
      request.executor.execute { proceed(()) }
    }
  }

  private func fail(_ reason: String) {
    let detail =
      "\(reason), so the statement cannot see one state of the database. Run it again, or add "
      + "?fresh=false to accept a part of a transaction."
    reply(Problem(.sqlUnavailable, detail))
  }
}
