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
    // The erasure of a row is the step that `copies` gives for such a view.
    let views = queries.filter { view in
      view.spec.formerInputs[stream.name].map { $0 <= erasure.requestedAt } == true
        && !view.spec.erasures.recent.contains {
          $0.input == nil && $0.summary.requestedAt >= erasure.requestedAt
        }
    }
    guard !views.isEmpty else { return sentences }
    let names = views.map(\.name).filter { request.access.scopes.maySee(stream: $0) }
    return sentences + [
      "Views that read this stream before they were rebuilt\(list(names)) can keep the data in "
        + "their earlier rows. A dry run lists the next steps in copies."
    ]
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
