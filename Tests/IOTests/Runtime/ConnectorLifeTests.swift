// Tests how schedules, failures, pauses and changes determine when a connector runs.
import Testing
import Wire

@testable import IO

struct ConnectorLifeTests {
  private static let fault = ConnectorFault(.transient, "no answer")
  private var random = Random(seed: 1)

  private func time(_ seconds: Int64) -> Timestamp { Timestamp(milliseconds: seconds * 1000) }

  private func settings(_ schedule: String = "continuous") -> ConnectorSettings {
    ConnectorSettings(
      type: "source-x", sealedConfig: "", work: .source([]), schedule: Schedule(schedule)!)
  }

  private func life(
    _ settings: ConnectorSettings, isChecked: Bool = false
  ) -> ConnectorLife {
    ConnectorLife(settings, isChecked ? .interrupted : .none, now: time(0))
  }

  @Test func `a new connector is checked, then runs`() {
    var life = life(settings())
    #expect(life.change(to: settings(), now: time(0)) == [.begin(checks: true)])
    #expect(life.state == .checking)
    life.checked()
    #expect(life.state == .running)
  }

  @Test mutating func `the retry delay grows until the connector makes progress`() throws {
    var life = life(settings(), isChecked: true)
    var now = time(0)
    #expect(life.wake(now: now) == [.begin(checks: false)])
    var waits: [Int64] = []
    for _ in 0..<12 {
      let actions = life.ended(.failed(Self.fault), now: now, random: &random)
      #expect(life.state == .backoff && actions.count == 1)
      let next = try #require(life.nextRun)
      waits.append(next.milliseconds - now.milliseconds)
      now = next
      #expect(life.wake(now: now) == [.begin(checks: false)])
    }
    #expect(life.restarts == 12)
    #expect((800...1200).contains(waits[0]) && (240_000...360_000).contains(waits[11]))
    life.checkpointed()
    _ = life.ended(.failed(Self.fault), now: now, random: &random)
    #expect(life.nextRun!.milliseconds - now.milliseconds <= 1200)
  }

  @Test mutating func `an invalid configuration is not retried until it is changed`() {
    var settings = settings()
    var life = life(settings)
    _ = life.change(to: settings, now: time(0))
    life.checked()
    let fault = ConnectorFault(.configuration, "no such user")
    #expect(life.ended(.failed(fault), now: time(1), random: &random) == [])
    #expect(life.state == .failed && life.lastFault?.fault == fault)
    settings.restarts += 1
    #expect(life.change(to: settings, now: time(9)) == [.begin(checks: true)])
  }

  @Test mutating func `a failed check is retried`() {
    var life = life(settings())
    _ = life.change(to: settings(), now: time(0))
    let fault = ConnectorFault(.configuration, "connection refused")
    #expect(life.ended(.failed(fault), now: time(1), random: &random).count == 1)
    #expect(life.state == .backoff)
  }

  @Test mutating func `a completed connector waits for its schedule`() {
    for (schedule, next) in [("continuous", 15), ("every 1h", 3600), ("once", nil as Int64?)] {
      var life = life(settings(schedule))
      _ = life.change(to: settings(schedule), now: time(0))
      life.checked()
      _ = life.ended(.done, now: time(5), random: &random)
      #expect(life.state == .completed && life.nextRun == next.map(time), "\(schedule)")
    }
  }

  @Test mutating func `a full-refresh source waits longer, even after a server restart`() {
    for (schedule, next) in [("continuous", 3605), ("every 1m", 60)] as [(String, Int64)] {
      var life = life(settings(schedule), isChecked: true)
      _ = life.wake(now: time(0))
      _ = life.ended(.done, isRepeating: true, now: time(5), random: &random)
      #expect(life.nextRun == time(next), "\(schedule)")
      let run = CheckpointNote.Finished(began: time(0), ended: time(5), isRepeating: true)
      #expect(
        ConnectorLife(settings(schedule), .finished(run), now: time(7)).nextRun == time(next))
    }
  }

  @Test func `a completed run is not repeated after a server restart`() {
    let past = ConnectorLife.Past.finished(
      CheckpointNote.Finished(began: time(-100), ended: time(-90)))
    var once = ConnectorLife(settings("once"), past, now: time(0))
    #expect(once.wake(now: time(0)) == [] && once.state == .completed)
    var hourly = ConnectorLife(settings("every 1h"), past, now: time(0))
    #expect(hourly.wake(now: time(0)) == [.wake(at: time(3500))])
  }

  @Test mutating func `pausing stops the run, and resuming starts one`() {
    var settings = settings()
    var life = life(settings, isChecked: true)
    _ = life.wake(now: time(0))
    settings.isPaused = true
    #expect(life.change(to: settings, now: time(1)) == [.stop])
    #expect(life.ended(.stopped, now: time(2), random: &random) == [])
    #expect(life.state == .paused)
    settings.isPaused = false
    #expect(life.change(to: settings, now: time(3)) == [.begin(checks: false)])
  }

  @Test mutating func `resuming does not repeat a completed run`() {
    var settings = settings("once")
    var life = life(settings, isChecked: true)
    _ = life.wake(now: time(0))
    _ = life.ended(.done, now: time(1), random: &random)
    settings.isPaused = true
    #expect(life.change(to: settings, now: time(2)) == [] && life.state == .paused)
    settings.isPaused = false
    #expect(life.change(to: settings, now: time(3)) == [] && life.state == .completed)
    settings.restarts += 1
    #expect(life.change(to: settings, now: time(4)) == [.begin(checks: true)])
  }

  @Test mutating func `a change during a run starts a new run immediately`() {
    var settings = settings("once")
    var life = life(settings, isChecked: true)
    _ = life.wake(now: time(0))
    settings.restarts += 1
    #expect(life.change(to: settings, now: time(1)) == [.stop])
    #expect(life.ended(.stopped, now: time(2), random: &random) == [.begin(checks: true)])
  }

  @Test mutating func `a deleted connector starts no run`() {
    var life = life(settings(), isChecked: true)
    _ = life.wake(now: time(0))
    #expect(life.finish() == [.stop])
    #expect(life.ended(.stopped, now: time(2), random: &random) == [])
  }
}
