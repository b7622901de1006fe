// Chooses how many seeds the short suite and the long suite (`make test-long`) run.
import Glibc
import Testing

/// Whether this is the long suite, which `MILLRACE_LONG=1` selects.
package let isLong = getenv("MILLRACE_LONG").map { String(cString: $0) } == "1"

extension Trait where Self == ConditionTrait {
  /// Runs a test only in the long suite.
  package static var long: Self { .enabled(if: isLong, "runs only in `make test-long`") }
}

/// Returns `many` seeds in the long suite, and a quarter as many in the short one. The environment variable SEEDS
/// overrides the count, as in `SEEDS=2000 make test-one TEST=ReferenceTests`.
package func seeds(_ many: UInt64 = 20, from first: UInt64 = 0) -> Range<UInt64> {
  guard let text = getenv("SEEDS") else {
    return first..<(first + (isLong ? many : max(1, many / 4)))
  }
  guard let count = UInt64(String(cString: text)), count > 0 else {
    preconditionFailure("SEEDS is a number: \(String(cString: text))")
  }
  return first..<(first + count)
}
