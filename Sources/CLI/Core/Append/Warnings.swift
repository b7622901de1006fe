// Limits the number of warnings that an append prints.

package final class Warnings {
  private static let countMax = 200

  /// Called before each line, so that a progress line can be cleared.
  var willPrint: (() -> Void)?
  private var remaining: Int

  package init(isSilent: Bool = false) { remaining = isSilent ? 0 : Self.countMax + 1 }

  package func report(_ message: String) {
    guard remaining > 0 else { return }
    remaining -= 1
    willPrint?()
    Messages.warning(remaining > 0 ? message : "only the first \(Self.countMax) warnings are shown")
  }
}
