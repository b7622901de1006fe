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
