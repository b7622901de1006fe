// Collects the likely mistakes in a subscription's filter, which has no response of its own to report them in.
import Wire

/// Covers the records that one filter has evaluated on this node. Its size is bounded by the length of the filter.
package struct FilterDiagnostics {
  private var observations = FieldObservations()
  private var hasMatched = false
  /// Only the first failure is described, so that the text does not change with each record.
  private var firstFailure: String?
  package init() {}

  package mutating func add(_ result: FilterResult, shard: Int) {
    observations.merge(result.fields)
    hasMatched = hasMatched || !result.matches.isEmpty
    guard firstFailure == nil, let failure = result.failures.first else { return }
    firstFailure =
      "Records for which the filter raises an error are not delivered, and are listed in the "
      + "subscription's dead letters. The first was at offset \(failure.offset) of shard \(shard): "
      + failure.message
  }

  package mutating func forgetFailure() { firstFailure = nil }

  package var warnings: [String] { observations.warnings + (firstFailure.map { [$0] } ?? []) }

  /// A warning that probably explains why no record has matched. A missing field counts only if records have a field
  /// with a similar name, because a correct filter may wait for a rare field.
  package var reasonForNoMatches: String? {
    guard !hasMatched else { return nil }
    var suspicious = observations
    suspicious.fields = observations.fields.filter { $1.occurred || $1.similarName != nil }
    return suspicious.warnings.first
  }
}
