// Provides a clock that always returns the same time.
import Engine
import Wire

struct FixedTime: TimeSource {
  var now: Timestamp { Timestamp(milliseconds: 0) }
  var monotonic: Duration { .zero }
}
