// Pauses the resources through which a rehearsal would reach other systems.
import Engine
import Logging
import Wire

package enum Rehearsal {
  /// Pauses all webhooks and connectors in the catalog. Load the catalog afterwards, so that none of them ever starts.
  package static func pauseDeliveries(_ context: BucketContext) async throws {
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
