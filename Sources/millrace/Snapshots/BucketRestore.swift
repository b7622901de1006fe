// `millrace restore --from`: creates a data directory from a catalog snapshot in a bucket.
import BucketControl
import Engine
import Wire

extension RestoreCommand {
  func restore(fromBucket from: String) async throws {
    let settings = try TierSettings.load(tier.given, url: (from, "--from"))
    let (plan, erasures) = try await makePlan(settings, openErasureList())
    let directory = dryRun ? nil : data
    if let directory { try restore(plan, to: directory) }
    let report = RestoreReport(plan: plan, erasures: erasures, directory: directory)
    Console.output(json ? report.json : report.text)
    guard plan.hasGaps else { return }
    throw failure(
      "objects are missing from the bucket, or incomplete. Reads of their records fail until you "
        + "put the objects back, or trim the shards beyond them.")
  }

  private func makePlan(_ settings: TierSettings, _ erasures: RestoredErasures) async throws -> (
    RestorePlan, ErasureReport
  ) {
    let reason: String
    do {
      let key = try SnapshotKey.load(
        settings.keyFile, hint: "Pass the key file that the server used.")
      guard let client = try settings.connect() else { preconditionFailure("--from has no URL") }
      let bucket = BucketReader(client, on: ThreadExecutor(name: "bucket"))
      let suffix = "+deleted"
      let includesDeleted = snapshot?.hasSuffix(suffix) == true
      let wanted = snapshot.map { String($0.dropLast(includesDeleted ? suffix.count : 0)) }
      let choice = try await SnapshotChoice.choose(wanted, in: bucket, key: key)
      if !quiet { Console.error("Read \(choice.name). Listing the objects.\n") }
      var plan = try await RestorePlan(choice, in: bucket, includesDeleted: includesDeleted)
      let archived = try await ArchivedErasures.read(
        for: plan.identity, except: [], in: bucket, key: key)
      let catalog = plan.catalog(listing: archived.erasures)
      let report = try await erasures.replay(archived, in: catalog)
      plan.store(catalog.changes)
      return (plan, report)
    } catch CatalogLoadError.document(let key, let cause) {
      reason = "cannot read the entry \(key): \(cause)\nUse the version that the server ran."
    } catch {
      reason = "\(error)"
    }
    throw failure("\(reason)\nNothing was restored.")
  }

  private func restore(_ plan: RestorePlan, to data: String) throws {
    switchToOwner(of: data)
    var random = SystemRandomNumberGenerator()
    do throws(RestoreFailure) {
      try RestoredDirectory(data).fill(
        with: plan.seed, connectorKey: plan.connectorKey, salt: random.next())
    } catch {
      guard case .unreadable(let reason) = error else { throw failure(message(error, data)) }
      throw failure("cannot write \(data): \(reason)\nNothing was restored.")
    }
  }
}
