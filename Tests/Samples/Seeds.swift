// How much is played: the short form for every change, the long one (`make test-long`) for all that can be found.
import Glibc
import Testing

/// `MILLRACE_LONG=1 swift test`.
public let isLong = getenv("MILLRACE_LONG").map { String(cString: $0) } == "1"

extension Trait where Self == ConditionTrait {
  /// Of the long form only.
  public static var long: Self { .enabled(if: isLong, "runs only in `make test-long`") }
}

/// `many` in the long form, a quarter of them in the short one; with SEEDS in the environment as many as it says:
/// `SEEDS=2000 swift test --skip-build --filter TwinTests`.
public func seeds(_ many: UInt64 = 20, from first: UInt64 = 0) -> Range<UInt64> {
  guard let text = getenv("SEEDS") else {
    return first..<(first + (isLong ? many : max(1, many / 4)))
  }
  guard let count = UInt64(String(cString: text)), count > 0 else {
    preconditionFailure("SEEDS is a number: \(String(cString: text))")
  }
  return first..<(first + count)
}
