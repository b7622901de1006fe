// Tests schedules, cron expressions and the retry delay.
import Testing
import Wire

@testable import ConnectorRuntime
@testable import IO

private func time(_ text: String) -> Timestamp {
  guard let time = RFC3339.parse(text) else { preconditionFailure("no time: \(text)") }
  return time
}

@Suite struct `A schedule` {
  private let noon = time("2026-01-01T12:00:00Z")

  private func next(_ schedule: String, after run: Duration) throws -> Duration? {
    try #require(Schedule(schedule)).next(began: noon, ended: noon + run).map { $0 - noon }
  }

  @Test func `pauses between runs, runs once, or keeps its interval`() throws {
    #expect(try next("continuous", after: .seconds(5)) == .seconds(15))
    #expect(try next("once", after: .seconds(5)) == nil)
    #expect(try next("every 1h", after: .seconds(5)) == .seconds(3600))
    #expect(try next("every 1h", after: .zero) == .seconds(3600))
    #expect(try next("every 1h", after: .seconds(3600)) == .seconds(3600))
  }

  @Test func `skips the times that passed during a run`() throws {
    #expect(try next("every 1m", after: .seconds(150)) == .seconds(180))
    #expect(try next("* * * * *", after: .seconds(150)) == .seconds(180))
  }

  @Test func `never runs twice for the same time`() throws {
    #expect(try next("* * * * *", after: .zero) == .seconds(60))
    #expect(try next("* * * * *", after: .seconds(60)) == .seconds(60))
    // The clock was set back.
    #expect(try next("0 12 * * *", after: .seconds(-60)) == .seconds(86_400))
  }

  @Test func `starts immediately unless it is a cron expression`() {
    for text in ["continuous", "once", "every 7d"] {
      #expect(Schedule(text)?.first(now: noon) == noon)
    }
    #expect(Schedule("0 12 * * *")?.first(now: noon) == noon)
    #expect(
      Schedule("0 3 * * 1-5")?.first(now: noon) == time("2026-01-02T03:00:00Z"))
  }

  @Test(arguments: [
    "continuous", "once", "every 1s", "every 90m", "every 366d", "*/5 0 1,15 * *", "@hourly",
    "0 3 * * mon-Fri", "0 0 29 feb *", "0 0 * * 7", "0\t0 * * fri-sun",
  ])
  func `keeps its original text`(text: String) {
    #expect(Schedule(text)?.description == text)
  }

  @Test(arguments: [
    "", "Continuous", "every", "every 0s", "every 500ms", "every 367d", "every  1h", "every 1.5h",
    "* * * *", "* * * * * *", "60 * * * *", "* 24 * * *", "* * 0 * *", "* * * 13 *", "* * * * 8",
    "*/0 * * * *", "5/10 * * * *", "5-1 * * * *", "1,,2 * * * *", "+1 * * * *", "1- * * * *",
    "* * * * month", "0 0 30 2 *", "0 0 31 4,6,9,11 *", "@reboot", "*/ * * * *", "1-2-3 * * * *",
  ])
  func `rejects invalid text`(text: String) {
    #expect(Schedule(text) == nil)
  }
}

@Suite struct `A cron expression` {
  @Test(arguments: [
    ("0 0 29 2 *", "2097-01-01T00:00:00Z", "2104-02-29T00:00:00Z"),
    ("30 23 31 * *", "2026-01-31T23:30:00.001Z", "2026-03-31T23:30:00Z"),
    ("@weekly", "2026-01-01T00:00:00Z", "2026-01-04T00:00:00Z"),
    ("@yearly", "2026-01-01T00:00:01Z", "2027-01-01T00:00:00Z"),
    // Either day field can match, and Friday the 2nd comes before the 13th.
    ("0 0 13 * fri", "2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"),
    // Both day fields must match if one starts with a star.
    ("0 0 */13 * sun", "2026-01-01T00:00:00Z", "2026-02-01T00:00:00Z"),
    ("59 23 31 12 *", "1969-12-31T23:58:59.999Z", "1969-12-31T23:59:00Z"),
  ])
  func `handles month ends, leap years and both day fields`(
    text: String, from: String, next: String
  ) {
    #expect(CronExpression(text)?.next(from: time(from)) == time(next))
  }

  @Test(arguments: 0..<100 as Range<UInt64>)
  func `agrees with a scan of all minutes`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let fields = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)].map { low, high in
      RandomField(low: low, high: high, &random)
    }
    let text = fields.map(\.text).joined(separator: " ")
    guard let expression = CronExpression(text) else { return }
    // The range 2023 to 2026 includes a leap day.
    let start = Timestamp(
      milliseconds: time("2023-01-01T00:00:00Z").milliseconds + Int64(random.below(94_608_000_000)))
    let found = expression.next(from: start)
    let first = (start.milliseconds + 59_999) / 60_000
    var minute = first
    while minute < first + 60 * 1440, !holds(fields, minute: minute) { minute += 1 }
    if minute < first + 60 * 1440 {
      #expect(found == Timestamp(milliseconds: minute * 60_000), "\(text)")
    } else {
      #expect(try #require(found).milliseconds >= minute * 60_000, "\(text)")
    }
  }

  private func holds(_ fields: [RandomField], minute: Int64) -> Bool {
    guard fields[0].numbers.contains(Int(minute % 60)),
      fields[1].numbers.contains(Int(minute / 60 % 24))
    else { return false }
    let date = CivilDate(days: minute / 1440)
    let isDay = fields[2].numbers.contains(Int(date.day))
    let isWeekday = fields[4].numbers.contains(Int((minute / 1440 + 4) % 7))
    let isEither = !fields[2].text.hasPrefix("*") && !fields[4].text.hasPrefix("*")
    return fields[3].numbers.contains(Int(date.month))
      && (isEither ? isDay || isWeekday : isDay && isWeekday)
  }
}

/// A cron field's text and the values that it matches.
private struct RandomField {
  var text = "*"
  var numbers: Set<Int>

  init(low: Int, high: Int, _ random: inout Random) {
    numbers = Set(low...high)
    if random.oneIn(3) { return }
    if random.oneIn(4) {
      let step = 1 + random.below(high)
      text = "*/\(step)"
      numbers = Set(stride(from: low, through: high, by: step))
      return
    }
    numbers = []
    text = (0...random.below(3)).map { _ in
      let first = low + random.below(high - low + 1)
      let last = first + random.below(high - first + 1)
      let step = 1 + random.below(5)
      if random.oneIn(2) {
        numbers.insert(first)
        return "\(first)"
      }
      numbers.formUnion(stride(from: first, through: last, by: step))
      return "\(first)-\(last)" + (step == 1 ? "" : "/\(step)")
    }.joined(separator: ",")
  }
}

@Test(arguments: 0..<10 as Range<UInt64>)
func `the retry delay doubles up to five minutes, with 20 percent jitter`(seed: UInt64) {
  var random = Random(seed: seed)
  var backoff = RetryDelay()
  for wait in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300] {
    let found = backoff.next(random: &random)
    #expect((.milliseconds(wait * 800))...(.milliseconds(wait * 1200)) ~= found)
  }
  backoff.reset()
  #expect(backoff.next(random: &random) <= .milliseconds(1200))
}
