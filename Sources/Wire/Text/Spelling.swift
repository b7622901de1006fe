// Suggests the intended name for a misspelled one.

public enum Spelling {
  /// Returns the known name closest to `name`, if the difference could be a typo.
  public static func nearest(to name: String, among known: some Sequence<String>) -> String? {
    guard name.utf8.count <= nameBytesMax else { return nil }
    let ranked = known.map { (distance(name, $0), $0) }.min { $0.0 < $1.0 }
    guard let (distance, nearest) = ranked, distance <= max(1, name.utf8.count / 3) else {
      return nil
    }
    return nearest
  }

  /// Longer names get no suggestion, because the comparison takes quadratic time.
  public static let nameBytesMax = 150

  /// Returns the edit distance in bytes, counting insertions, deletions, substitutions and adjacent transpositions.
  public static func distance(_ one: String, _ other: String) -> Int {
    let (one, other) = (Array(one.utf8), Array(other.utf8))
    var beforeLast: [Int] = []
    var last = Array(0...other.count)
    for (row, letter) in one.enumerated() {
      var line = [row + 1]
      for (column, wanted) in other.enumerated() {
        var cost = min(
          last[column] + (letter == wanted ? 0 : 1), last[column + 1] + 1, line[column] + 1)
        if row > 0, column > 0, letter == other[column - 1], one[row - 1] == wanted {
          cost = min(cost, beforeLast[column - 1] + 1)
        }
        line.append(cost)
      }
      (beforeLast, last) = (last, line)
    }
    return last[other.count]
  }
}
