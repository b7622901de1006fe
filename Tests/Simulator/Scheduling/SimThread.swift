// A simulated thread: a job queue that runs inline if it never blocks, and on a real thread otherwise.
import Dispatch

#if canImport(Glibc)
  import Glibc
#elseif canImport(Musl)
  import Musl
#endif

final class SimThread {
  let name: String
  unowned let world: World
  /// True for a worker thread, which may block in disk calls. False for an event loop, which must not.
  let mayBlock: Bool
  var weight = 16
  var isDead = false
  /// While set, the thread does not run and its jobs stay queued.
  var isPaused = false
  private var jobs: [@Sendable () -> Void] = []
  private var jobsStart = 0
  /// Whether the current job is suspended in a blocking call.
  private var isSuspended = false
  private var backing: BackingThread?

  init(name: String, world: World, mayBlock: Bool) {
    self.name = name
    self.world = world
    self.mayBlock = mayBlock
  }

  var isRunnable: Bool { !isPaused && (isSuspended || jobsStart < jobs.count) }

  func queue(_ job: @escaping @Sendable () -> Void) {
    guard !isDead else { return }
    jobs.append(job)
  }

  private func nextJob() -> (@Sendable () -> Void) {
    let job = jobs[jobsStart]
    // Release the job's captures now, instead of when the queue is compacted.
    jobs[jobsStart] = {}
    jobsStart += 1
    if jobsStart == jobs.count {
      jobs.removeAll(keepingCapacity: true)
      jobsStart = 0
    } else if jobsStart > 256 {
      jobs.removeFirst(jobsStart)
      jobsStart = 0
    }
    return job
  }

  /// Runs or resumes one job until it finishes or makes a blocking call.
  func runStep() {
    guard mayBlock else { return nextJob()() }
    if isSuspended {
      isSuspended = false
      backing!.proceed()
    } else {
      if backing == nil { backing = BackingThread() }
      backing!.run(nextJob())
    }
  }

  /// Suspends the current job in a blocking call, so that other threads can run.
  func suspend() {
    guard !isDead else { return }
    precondition(mayBlock, "a loop cannot be held up")
    isSuspended = true
    backing!.suspend()
  }

  /// Lets a suspended job finish, with all of its calls failing, and ends the thread.
  func end() {
    precondition(isDead)
    jobs = []
    jobsStart = 0
    if isSuspended {
      isSuspended = false
      backing!.proceed()
    }
    backing?.end()
    backing = nil
  }
}

/// A real thread that runs only while the scheduler waits for it.
private final class BackingThread: Sendable {
  private let go = DispatchSemaphore(value: 0)
  private let done = DispatchSemaphore(value: 0)
  private let job = Held(JobBox())

  private final class JobBox {
    var job: (@Sendable () -> Void)?
    func take() -> (@Sendable () -> Void)? {
      defer { job = nil }
      return job
    }
  }

  init() {
    var backing = pthread_t()
    let body = Unmanaged.passRetained(self)
    let status = pthread_create(
      &backing, nil,
      { argument in
        Unmanaged<BackingThread>.fromOpaque(argument!).takeRetainedValue().loop()
        return nil
      }, body.toOpaque())
    precondition(status == 0, "no thread: \(status)")
    pthread_detach(backing)
  }

  private func loop() {
    while true {
      go.wait()
      guard runJob() else { return }
      done.signal()
    }
  }

  /// Runs the pending job, if any. As a separate function, it releases the job's captures before the step ends.
  private func runJob() -> Bool {
    guard let next = job.value.take() else { return false }
    next()
    return true
  }

  func run(_ next: @escaping @Sendable () -> Void) {
    job.value.job = next
    proceed()
  }

  func proceed() {
    go.signal()
    guard done.wait(timeout: .now() + .seconds(60)) == .success else {
      fatalError("a job never returned: does it wait for a lock that is held across a disk call?")
    }
  }

  /// Returns control to the scheduler and waits for the next step. Must be called on this thread.
  func suspend() {
    done.signal()
    go.wait()
  }

  func end() {
    job.value.job = nil
    go.signal()
  }
}
