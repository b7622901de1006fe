// Pauses the resources through which a rehearsal would reach other systems.
import Engine
import Logging
import Wire

package enum Rehearsal {
  /// This entry exists from the start of a rehearsal until the next start without the flag.
  private static let bucket = "node"
  private static let key = "rehearsal"
  /// The bucket in which `NodePresence` writes a heartbeat every three seconds.
  private static let heartbeats = "presence"

  package static func end(_ context: BucketContext) async throws {
    guard try context.entries(of: bucket).contains(where: { $0.key == key }) else { return }
    context.logger.warning(
      "this store was a rehearsal, so its webhooks and connectors are paused until you resume them")
    try await context.update(bucket, key) { _ in nil }
  }

  private static func requireNoOtherNodes(_ context: BucketContext) async throws {
    func hasBegun() async throws -> Bool {
      try await context.update(bucket, key) { $0?.value } != nil
    }
    if try await hasBegun() { return }
    let before = try context.entries(of: heartbeats)
    for _ in 0..<7 where !before.isEmpty {
      await context.sleep(.seconds(1))
      let changed = try context.entries(of: heartbeats).first { !before.contains($0) }
      if try await hasBegun() { return }
      guard let changed else { continue }
      throw BucketFailure(
        reason: "--rehearse: the node \(changed.key) is serving this cluster without the flag",
        hint: "Remove the flag. If this cluster is a copy, stop all nodes and start them with it.")
    }
  }

  /// Pauses all webhooks and connectors in the catalog. Load the catalog afterwards, so that none of them ever starts.
  package static func begin(_ context: BucketContext) async throws {
    try await requireNoOtherNodes(context)
    try await context.update(bucket, key) { _ in Array("1".utf8) }
    try await edit(StoredSubscription.self, context) {
      if $0.spec.webhook != nil, $0.spec.state == .active { $0.spec.state = .paused }
    }
    try await edit(StoredConnector.self, context) {
      $0.spec.settings = $0.spec.settings.merging(["paused": true])
    }
  }

  private static func edit<Document: DirectoryDocument>(
    _: Document.Type, _ context: BucketContext, _ change: (inout Document) -> Void
  ) async throws {
    func changed(_ record: MetaRecord) throws -> [UInt8] {
      let stored = try Document(name: record.key, decoding: record.value)
      var document = stored
      change(&document)
      return document == stored ? record.value : document.encoded
    }
    for record in try context.entries(of: Document.bucket) {
      guard try changed(record) != record.value else { continue }
      try await context.update(Document.bucket, record.key) { try $0.map(changed) }
      context.logger.notice("--rehearse: paused \(Document.bucket)/\(record.key)")
    }
  }
}
