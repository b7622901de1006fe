// Tests how schedules, failures, pauses and changes determine when a connector runs.
import Testing
import Wire

@testable import IO

struct ConnectorLifecycleTests {
  private static let failure = ConnectorFailure(.transient, "no response")
  private var random = Random(seed: 1)

  private func time(_ seconds: Int64) -> Timestamp { Timestamp(milliseconds: seconds * 1000) }

  private func settings(_ schedule: String = "continuous") -> ConnectorSettings {
    ConnectorSettings(
      type: "source-x", sealedConfig: "", work: .source([]), schedule: Schedule(schedule)!)
  }

  private func lifecycle(
    _ settings: ConnectorSettings, isChecked: Bool = false
  ) -> ConnectorLifecycle {
    ConnectorLifecycle(settings, isChecked ? .interrupted : .none, now: time(0))
  }

  @Test func `a new connector is checked, then runs`() {
    var lifecycle = lifecycle(settings())
    #expect(lifecycle.change(to: settings(), now: time(0)) == [.begin(checks: true)])
    #expect(lifecycle.state == .checking)
    lifecycle.checked()
    #expect(lifecycle.state == .running)
  }

  @Test mutating func `the retry delay grows until the connector makes progress`() throws {
    var lifecycle = lifecycle(settings(), isChecked: true)
    var now = time(0)
    #expect(lifecycle.wake(now: now) == [.begin(checks: false)])
    var waits: [Int64] = []
    for _ in 0..<12 {
      let actions = lifecycle.ended(.failed(Self.failure), now: now, random: &random)
      #expect(lifecycle.state == .backoff && actions.count == 1)
      let next = try #require(lifecycle.nextRun)
      waits.append(next.milliseconds - now.milliseconds)
      now = next
      #expect(lifecycle.wake(now: now) == [.begin(checks: false)])
    }
    #expect(lifecycle.restarts == 12)
    #expect((800...1200).contains(waits[0]) && (240_000...360_000).contains(waits[11]))
    lifecycle.checkpointed()
    _ = lifecycle.ended(.failed(Self.failure), now: now, random: &random)
    #expect(lifecycle.nextRun!.milliseconds - now.milliseconds <= 1200)
  }

  @Test mutating func `an invalid configuration is not retried until it is changed`() {
    var settings = settings()
    var lifecycle = lifecycle(settings)
    _ = lifecycle.change(to: settings, now: time(0))
    lifecycle.checked()
    let failure = ConnectorFailure(.configuration, "no such user")
    #expect(lifecycle.ended(.failed(failure), now: time(1), random: &random) == [])
    #expect(lifecycle.state == .failed && lifecycle.lastFailure?.failure == failure)
    settings.restarts += 1
    #expect(lifecycle.change(to: settings, now: time(9)) == [.begin(checks: true)])
  }

  @Test mutating func `a failed check is retried`() {
    var lifecycle = lifecycle(settings())
    _ = lifecycle.change(to: settings(), now: time(0))
    let failure = ConnectorFailure(.configuration, "connection refused")
    #expect(lifecycle.ended(.failed(failure), now: time(1), random: &random).count == 1)
    #expect(lifecycle.state == .backoff)
  }

  @Test mutating func `a completed connector waits for its schedule`() {
    for (schedule, next) in [("continuous", 15), ("every 1h", 3600), ("once", nil as Int64?)] {
      var lifecycle = lifecycle(settings(schedule))
      _ = lifecycle.change(to: settings(schedule), now: time(0))
      lifecycle.checked()
      _ = lifecycle.ended(.done, now: time(5), random: &random)
      #expect(lifecycle.state == .completed && lifecycle.nextRun == next.map(time), "\(schedule)")
    }
  }

  @Test mutating func `a full-refresh source waits longer, even after a server restart`() {
    for (schedule, next) in [("continuous", 3605), ("every 1m", 60)] as [(String, Int64)] {
      var lifecycle = lifecycle(settings(schedule), isChecked: true)
      _ = lifecycle.wake(now: time(0))
      _ = lifecycle.ended(.done, isRepeating: true, now: time(5), random: &random)
      #expect(lifecycle.nextRun == time(next), "\(schedule)")
      let run = RunCheckpoint.Finished(began: time(0), ended: time(5), isRepeating: true)
      #expect(
        ConnectorLifecycle(settings(schedule), .finished(run), now: time(7)).nextRun == time(next))
    }
  }

  @Test func `a completed run is not repeated after a server restart`() {
    let past = ConnectorLifecycle.Past.finished(
      RunCheckpoint.Finished(began: time(-100), ended: time(-90)))
    var once = ConnectorLifecycle(settings("once"), past, now: time(0))
    #expect(once.wake(now: time(0)) == [] && once.state == .completed)
    var hourly = ConnectorLifecycle(settings("every 1h"), past, now: time(0))
    #expect(hourly.wake(now: time(0)) == [.wake(at: time(3500))])
  }

  @Test mutating func `pausing stops the run, and resuming starts one`() {
    var settings = settings()
    var lifecycle = lifecycle(settings, isChecked: true)
    _ = lifecycle.wake(now: time(0))
    settings.isPaused = true
    #expect(lifecycle.change(to: settings, now: time(1)) == [.stop])
    #expect(lifecycle.ended(.stopped, now: time(2), random: &random) == [])
    #expect(lifecycle.state == .paused)
    settings.isPaused = false
    #expect(lifecycle.change(to: settings, now: time(3)) == [.begin(checks: false)])
  }

  @Test mutating func `resuming does not repeat a completed run`() {
    var settings = settings("once")
    var lifecycle = lifecycle(settings, isChecked: true)
    _ = lifecycle.wake(now: time(0))
    _ = lifecycle.ended(.done, now: time(1), random: &random)
    settings.isPaused = true
    #expect(lifecycle.change(to: settings, now: time(2)) == [] && lifecycle.state == .paused)
    settings.isPaused = false
    #expect(lifecycle.change(to: settings, now: time(3)) == [] && lifecycle.state == .completed)
    settings.restarts += 1
    #expect(lifecycle.change(to: settings, now: time(4)) == [.begin(checks: true)])
  }

  @Test mutating func `a change during a run starts a new run immediately`() {
    var settings = settings("once")
    var lifecycle = lifecycle(settings, isChecked: true)
    _ = lifecycle.wake(now: time(0))
    settings.restarts += 1
    #expect(lifecycle.change(to: settings, now: time(1)) == [.stop])
    #expect(lifecycle.ended(.stopped, now: time(2), random: &random) == [.begin(checks: true)])
  }

  @Test mutating func `a deleted connector starts no run`() {
    var lifecycle = lifecycle(settings(), isChecked: true)
    _ = lifecycle.wake(now: time(0))
    #expect(lifecycle.finish() == [.stop])
    #expect(lifecycle.ended(.stopped, now: time(2), random: &random) == [])
  }
}
