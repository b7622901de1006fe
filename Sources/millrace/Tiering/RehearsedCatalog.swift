// Prepares an opened store for `serve --rehearse`.
import BucketControl
import Engine
import Logging

extension OpenedStore {
  func bucketContext(on executor: any Executor, _ logger: Logger) -> BucketContext {
    var random = SystemRandomNumberGenerator()
    return BucketContext(
      meta: meta, on: executor, time: SystemTime(), seed: random.next(), logger: logger)
  }

  /// Returns the catalog, after pausing its webhooks and connectors for a rehearsal.
  func preparedCatalog(isRehearsal: Bool, on executor: any Executor, _ logger: Logger)
    async throws(StartFailure) -> CatalogContents
  {
    let context = bucketContext(on: executor, logger)
    guard isRehearsal else {
      // A full disk must not prevent the start, and the next start tries again.
      try? await Rehearsal.end(context)
      return catalog
    }
    do {
      try await Rehearsal.begin(context)
      logger.warning(
        "this is a rehearsal: webhooks and connectors stay paused until you resume them")
      return try CatalogContents.load(meta)
    } catch let failure as BucketFailure {
      throw StartFailure(reason: failure.reason, hint: failure.hint)
    } catch {
      throw StartFailure(
        reason: "--rehearse: cannot pause the webhooks and connectors: \(error)",
        hint: "Check the disk, or the NATS servers of a cluster, then start the server again.")
    }
  }
}
