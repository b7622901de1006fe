// Prints the `warning:` lines of an append to standard error.

final class Warnings {
  private static let countMax = 200

  /// Called before each line, so that a progress line can be cleared.
  var willPrint: (() -> Void)?
  private var remaining: Int

  init(isSilent: Bool = false) { remaining = isSilent ? 0 : Self.countMax + 1 }

  func report(_ message: String) {
    guard remaining > 0 else { return }
    remaining -= 1
    willPrint?()
    let text = remaining > 0 ? message : "only the first \(Self.countMax) warnings are shown"
    // A message can quote the input, and must stay on one line.
    let line = text.unicodeScalars.map { $0 == "\n" ? "\\n" : String($0) }.joined()
    Terminal.error.write("warning: \(Terminal.error.harmless(line))\n")
  }
}
