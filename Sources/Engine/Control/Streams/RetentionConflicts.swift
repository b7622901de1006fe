// Rejects settings with which retention would delete records before another setting could take effect.
import Wire

extension StreamSpec {
  func checkTierWithinRetention() throws(CatalogError) {
    guard let age = retention.age, let local = tier?.local, local > age else { return }
    throw .invalid(
      field: "tier.local",
      reason: "retention.age covers both tiers, and would delete records after "
        + "\(DurationText.format(age)), before the \(DurationText.format(local)) of tier.local "
        + "have passed. Set a longer retention.age or null, or a shorter tier.local.")
  }
}

extension Catalog {
  /// Checks only the settings that change, so that a stream with an earlier conflict accepts other changes.
  func checkRetention(changing stream: Stream, to spec: StreamSpec) throws(CatalogError) {
    let old = stream.spec
    if spec.retention.age != old.retention.age || spec.tier != old.tier {
      try spec.checkTierWithinRetention()
    }
    guard let age = spec.retention.age,
      age != old.retention.age || spec.hasChosenDefaultAge != old.hasChosenDefaultAge
    else { return }
    for case let subscription as Subscription in readers(of: stream) {
      guard let delay = subscription.spec.delay, delay >= age else { continue }
      throw .invalid(
        field: "retention.age",
        reason: "a subscription of the stream has a delay of \(DurationText.format(delay)), so its "
          + "records would be deleted before they are due. Set a longer age, or shorten the delay.")
    }
  }
}

extension Stream {
  /// Rejects a reader's setting that makes it wait until the records are deleted.
  package func checkKeepsRecords(for wait: Duration?, field: String) throws(CatalogError) {
    guard let wait, let age = chosenAge, wait >= age else { return }
    throw .invalid(
      field: field,
      reason: "the stream \"\(name)\" deletes records after \(DurationText.format(age)), so they "
        + "would not last for \(DurationText.format(wait)). Shorten this time, or raise the "
        + "stream's retention.age.")
  }
}
