// Converts between UTC and the local time of a zone, with the system's time zone database (RFC 8536).
import Glibc
import Synchronization
import Wire

struct TimeZone: Sendable {
  static let utc = TimeZone(offsetSeconds: 0)

  /// The times in seconds at which the offset changes, and the offsets before, between and after them.
  private var changes: [Int64] = []
  private var offsets: [Int64]
  /// Applies after the last change.
  private var rule: DaylightRule?

  private init(offsetSeconds: Int64) { offsets = [offsetSeconds] }

  /// Returns the offset from UTC, in milliseconds.
  func offset(at time: Int64) -> Int64 {
    let seconds = time.flooredQuotient(1000)
    var (low, high) = (0, changes.count)
    while low < high {
      let middle = (low + high) / 2
      if changes[middle] <= seconds { low = middle + 1 } else { high = middle }
    }
    if low == changes.count, let rule { return rule.offset(at: seconds) * 1000 }
    return offsets[low] * 1000
  }

  /// Returns the earliest time that has this local time. One that a change skips is moved forward by the change.
  func time(ofLocal local: Int64) -> Int64 {
    let (before, after) = (offset(at: local - 86_400_000), offset(at: local + 86_400_000))
    let isAfter = offset(at: local - before) != before && offset(at: local - after) == after
    return local - (isAfter ? after : before)
  }

  // MARK: The database

  private static let directory = "/usr/share/zoneinfo"
  private static let parsed = Mutex<[String: TimeZone]>([:])

  /// The files by their lowercase names. A worker reads them before its sandbox takes away its access to files.
  static let files: [String: [UInt8]] = {
    var files: [String: [UInt8]] = [:]
    var pending = [""]
    while let folder = pending.popLast() {
      guard let listing = opendir("\(directory)/\(folder)") else { continue }
      defer { closedir(listing) }
      while let entry = readdir(listing) {
        let name = withUnsafeBytes(of: &entry.pointee.d_name) {
          String(decoding: $0.prefix(Int(entry.pointee.d_reclen)).prefix { $0 != 0 }, as: UTF8.self)
        }
        // The other entries are tables, variants of the database and the machine's own zone.
        guard name.first?.isUppercase == true else { continue }
        if let content = contents(of: "\(directory)/\(folder)\(name)") {
          files[(folder + name).asciiLowercased] = content
        } else if folder.count(where: { $0 == "/" }) < 2 {
          pending.append(folder + name + "/")
        }
      }
    }
    return files
  }()

  /// Finds a zone such as `Europe/Berlin`, `UTC` or `+05:30`.
  static func named(_ name: String) -> TimeZone? {
    let key = name.asciiLowercased
    if key == "utc" || key == "z" { return utc }
    if key.first == "+" || key.first == "-" {
      return Array("00:00\(key)".utf8).withUnsafeBytes { TimeText(timeOfDay: $0) }?
        .offsetMilliseconds.map { TimeZone(offsetSeconds: $0 / 1000) }
    }
    return parsed.withLock { parsed in
      if parsed[key] == nil, let file = files[key] { parsed[key] = TimeZone(file: file) }
      return parsed[key]
    }
  }

  static func explainUnknown(_ name: String) -> String {
    files.isEmpty
      ? "The server has no time zone database. Install the package tzdata, and restart the server."
      : "The time zone '\(name.prefix(60))' is unknown. Use a name such as 'Europe/Berlin', or an "
        + "offset such as '+05:30'."
  }

  private static func contents(of path: String) -> [UInt8]? {
    let file = open(path, O_RDONLY | O_CLOEXEC)
    guard file >= 0 else { return nil }
    defer { close(file) }
    return withUnsafeTemporaryAllocation(byteCount: 1 << 14, alignment: 1) { buffer in
      let count = read(file, buffer.baseAddress, buffer.count)
      return count > 0 ? Array(buffer.prefix(count)) : nil
    }
  }

  /// Parses the part of a file that has 64-bit times.
  private init?(file: [UInt8]) {
    func number(at start: Int, size: Int) -> Int64 {
      guard start >= 0, start + size <= file.count else { return 0 }
      return file[(start + 1)..<(start + size)].reduce(Int64(Int8(bitPattern: file[start]))) {
        $0 << 8 | Int64($1)
      }
    }
    /// Returns the numbers of changes and of types in the block whose header is at `start`, and the block's end.
    func block(at start: Int, timeSize: Int) -> (changes: Int, types: Int, end: Int) {
      let counts = (0..<6).map { Int(number(at: start + 20 + 4 * $0, size: 4)) }
      let sizes = [1, 1, timeSize + 4, timeSize + 1, 6, 1]
      return (counts[3], counts[4], zip(counts, sizes).reduce(start + 44) { $0 + $1.0 * $1.1 })
    }
    guard file.starts(with: "TZif".utf8) else { return nil }
    let header = block(at: 0, timeSize: 4).end
    let (count, types, end) = block(at: header, timeSize: 8)
    guard (0..<file.count).contains(count), types > 0, (0..<file.count).contains(end) else {
      return nil
    }
    let times = header + 44
    func offset(ofType type: Int64) -> Int64 {
      number(at: times + 9 * count + 6 * Int(type & 0xff), size: 4)
    }
    changes = (0..<count).map { number(at: times + 8 * $0, size: 8) }
    offsets =
      [offset(ofType: 0)]
      + (0..<count).map { offset(ofType: number(at: times + 8 * count + $0, size: 1)) }
    rule = DaylightRule(String(decoding: file[end...].filter { $0 != 0x0a }, as: UTF8.self))
  }
}

/// The yearly changes of a zone, from text such as `CET-1CEST,M3.5.0,M10.5.0/3`. All amounts are seconds.
private struct DaylightRule: Sendable {
  private struct Change {
    /// The month, the week (5 is the last one) and the day of the week.
    var fields: [Int64]
    var timeOfDay: Int64

    init?(_ text: Substring) {
      let parts = text.dropFirst().split(separator: "/")
      fields = parts.first?.split(separator: ".").compactMap { Int64($0) } ?? []
      timeOfDay = parts.count > 1 ? DaylightRule.seconds(parts[1]) : 7200
      guard text.first == "M", fields.count == 3 else { return nil }
    }

    func localSeconds(in year: Int64) -> Int64 {
      let first = CivilDate(year: year, month: fields[0], day: 1).days
      var day = (fields[2] - CalendarUnit.weekday(ofDay: first) + 7) % 7 + 7 * (fields[1] - 1)
      if day >= CivilDate.daysIn(month: fields[0], year: year) { day -= 7 }
      return (first + day) * 86_400 + timeOfDay
    }
  }

  private let standard: Int64
  private let daylight: Int64
  private let start: Change
  private let end: Change

  /// Returns nil for a zone without daylight saving time.
  init?(_ text: String) {
    let parts = text.split(separator: ",")
    guard parts.count == 3, let start = Change(parts[1]), let end = Change(parts[2]) else {
      return nil
    }
    var isInName = false
    let amounts = parts[0].split { character in
      defer { if character == "<" || character == ">" { isInName = character == "<" } }
      return isInName || character == "<" || character.isLetter
    }
    guard let first = amounts.first else { return nil }
    standard = -Self.seconds(first)
    daylight = amounts.count > 1 ? -Self.seconds(amounts[1]) : standard + 3600
    (self.start, self.end) = (start, end)
  }

  func offset(at seconds: Int64) -> Int64 {
    let year = CivilDate(days: (seconds + standard).flooredQuotient(86_400)).year
    let (from, to) = (
      start.localSeconds(in: year) - standard, end.localSeconds(in: year) - daylight
    )
    let isDaylight = from < to ? from <= seconds && seconds < to : seconds < to || from <= seconds
    return isDaylight ? daylight : standard
  }

  private static func seconds(_ text: Substring) -> Int64 {
    let amounts = text.split(separator: ":").map { abs(Int64($0) ?? 0) }
    return zip(amounts, [3600, 60, 1]).reduce(0) { $0 + $1.0 * $1.1 } * (text.first == "-" ? -1 : 1)
  }
}
