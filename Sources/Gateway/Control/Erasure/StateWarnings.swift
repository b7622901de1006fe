// Names the state files and resources that can keep erased data although an erasure is done.
import Engine
import Wire

enum StateWarnings {
  /// Returns complete sentences about an erasure that began in `stream`.
  static func all(about erasure: ErasureSummary, of stream: ErasureHistory, _ request: Request)
    -> [String]
  {
    let (queries, origin) = (
      request.engine.allQueries, ErasureOrigin(stream: stream.incarnation, id: erasure.id)
    )
    var sentences: [String] = []
    if erasure.leavesCopies {
      sentences.append(
        "A restore repeated this erasure, but it had not reached all of the restored views, "
          + "queries, forks and dead-letter streams, which can still serve its keys. Erase the "
          + "keys again with cascade, unless you have done so since the restore.")
    }
    if let nodes = absentNodes(request),
      queries.contains(where: { $0.spec.erasures.mayInclude(origin) })
    {
      sentences.append(nodes)
    }
    return sentences
  }

  /// Any node can have been an owner or have preloaded a state. Waiting for it would not end if it never returns.
  static func absentNodes(_ request: Request) -> String? {
    let absent = request.loop.gateway.cluster.report.nodes.filter {
      [.suspect, .dead, .left].contains($0.status) || !$0.reachesStore
    }
    guard !absent.isEmpty else { return nil }
    let names = request.access.scopes.allow(.monitoring) ? absent.map(\.id.text) : []
    return
      "Some nodes are down\(list(names)). A node that has missed the erasure can keep the data "
      + "in its state files until it starts again. If it will not, delete its directory sql-state."
  }

  private static func list(_ names: [String]) -> String {
    guard !names.isEmpty else { return "" }
    return " (\(names.prefix(10).joined(separator: ", "))\(names.count > 10 ? ", and more" : ""))"
  }
}
