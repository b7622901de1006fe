// A line of progress on standard error that is redrawn in place.

/// Shows nothing unless standard error is a terminal.
package final class StatusLine {
  private let terminal = Terminal.error
  private var isShown = false
  package init() {}

  package func show(_ text: String) {
    guard terminal.isTerminal else { return }
    terminal.write("\r\u{1b}[K\(text.prefix(max(10, (terminal.width ?? 80) - 1)))")
    isShown = true
  }

  /// Erases the line, so that other output can be printed.
  package func clear() {
    guard isShown else { return }
    terminal.write("\r\u{1b}[K")
    isShown = false
  }
}
