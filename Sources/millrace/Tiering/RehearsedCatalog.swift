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

  /// Returns the catalog after pausing its webhooks and connectors.
  func rehearsedCatalog(on executor: any Executor, _ logger: Logger) async throws(StartFailure)
    -> CatalogContents
  {
    logger.warning(
      "this is a rehearsal: webhooks and connectors stay paused until you resume them")
    do {
      try await Rehearsal.pauseDeliveries(bucketContext(on: executor, logger))
      return try CatalogContents.load(meta)
    } catch {
      throw StartFailure(
        reason: "--rehearse: cannot pause the webhooks and connectors: \(error)",
        hint: "Check the disk, or the NATS servers of a cluster, then start the server again.")
    }
  }
}
