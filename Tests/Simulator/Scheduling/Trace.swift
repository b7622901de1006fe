// The event log of a simulation. It hashes all lines and keeps the latest ones, or all of them on request.

package final class Trace {
  /// The hash of all lines so far.
  package private(set) var hash: UInt64 = 0xcbf2_9ce4_8422_2325
  package private(set) var lineCount = 0
  /// All lines, if `keepsText` is set.
  package private(set) var text: [UInt8] = []
  private let keepsText: Bool
  private let echoes: Bool
  private var recent: [String] = []
  private let recentMax = 40

  /// - Parameter echoes: Whether to print each line immediately.
  package init(keepsText: Bool = false, echoes: Bool = false) {
    self.keepsText = keepsText
    self.echoes = echoes
  }

  package func line(_ line: String) {
    lineCount += 1
    for byte in line.utf8 { mix(UInt64(byte)) }
    mix(10)
    if recent.count == 2 * recentMax { recent.removeFirst(recentMax) }
    recent.append(line)
    TrapReport.note(line)
    if keepsText {
      text.append(contentsOf: line.utf8)
      text.append(10)
    }
    if echoes { print(line) }
  }

  /// Mixes a number into the hash without adding a line.
  package func mix(_ word: UInt64) {
    hash = (hash ^ word) &* 0x0000_0100_0000_01b3
    hash ^= hash >> 29
  }

  package var lastLines: [String] { Array(recent.suffix(recentMax)) }
}
