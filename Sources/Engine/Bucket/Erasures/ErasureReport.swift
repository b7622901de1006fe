// Tells the operator of a restore which erasures it has applied.
import Wire

package struct ErasureReport: Sendable {
  /// The lists that were read, as they are named in a sentence.
  package var sources: [String] = []
  package var applied = 0
  package var warnings: [String]

  package init(warnings: [String] = []) { self.warnings = warnings }

  package var text: String {
    let noun = applied == 1 ? "erasure" : "erasures"
    let summary =
      sources.isEmpty
      ? """
      Warning: no erasure list was read, so keys that were erased after the backup are readable \
      again. Run `millrace erasures apply FILE` with an exported list before you let clients in. \
      A server with a bucket also applies the bucket's list when it starts.
      """
      : "Applied \(applied) later \(noun) from \(sources.joined(separator: " and "))."
    return ([summary] + warnings.map { "Warning: \($0)" }).joined(separator: "\n")
  }

  var value: JSONValue {
    .members([
      "applied": .int(applied), "sources": .array(sources.map(JSONValue.string)),
      "warnings": .array(warnings.map(JSONValue.string)),
    ])
  }
}
