// Schedules filter evaluations so that expensive filters cannot starve cheap ones.
import DequeModule
import NIOCore
import Wire

/// A request to check a filter, to find its equalities, or to evaluate it for one batch.
struct FilterJob: Sendable {
  let kind: WorkerMessage.Kind
  /// The encoded `FilterSpec`.
  let spec: ByteBuffer
  /// Jobs with the same key share their turns. It is normally the hash of `spec`.
  let key: Int
  let hasProjection: Bool
  /// Set only for an evaluation.
  let batch: ScanBatch?
  let reply: @Sendable (Result<FilterResult, SQLError>) -> Void
  /// How many workers died while they ran this job.
  var crashes = 0

  var byteCount: Int { spec.readableBytes + (batch?.chunk.byteCount ?? 0) }
}

/// Each filter has a tier that depends on the cost of its last batch. The tiers take turns, and so do the filters
/// within a tier, however many jobs each has queued.
///
/// Expensive filters may occupy half of the workers. Together with unknown filters they leave one worker free, so a
/// client that keeps changing its expensive filter cannot delay the filters that are known to be cheap either.
///
/// Invariants: a key is in exactly one of `turns` if and only if it has jobs in `waiting`, and `count` is their total.
struct FilterQueue: WorkQueue {
  enum Tier: Int, CaseIterable { case cheap, unknown, expensive }

  /// How a filter's last job went.
  enum Cost {
    case low, high
    /// The job's worker had to be killed.
    case fatal
  }

  /// Jobs that are sent to one worker together.
  struct Work {
    let tier: Tier
    var jobs: [FilterJob]
  }

  /// Jobs refer to records that their callers hold anyway, so the queue is bounded by count alone.
  static let jobsMax = 65_536
  /// The backlog of a filter that kills workers, beyond which a quick rejection is better than a long wait.
  static let fatalJobsMax = 16
  private static let pipelinedJobsMax = 32
  private static let pipelinedBytesMax = 256 << 10
  private static let rememberedFiltersMax = 16_384

  private let workersMax: Int
  private var waiting: [Int: Deque<FilterJob>] = [:]
  /// By tier, the keys of the filters that have waiting jobs.
  private var turns = Tier.allCases.map { _ in Deque<Int>() }
  /// By tier, the number of workers in use.
  private var running = Tier.allCases.map { _ in 0 }
  private var lastTier = Tier.expensive
  /// When `recentCosts` is full, it replaces `olderCosts`, which forgets the filters that are no longer used.
  private var recentCosts: [Int: Cost] = [:]
  private var olderCosts: [Int: Cost] = [:]
  private(set) var count = 0

  init(workersMax: Int) { self.workersMax = workersMax }

  /// Returns false if there is no room for the job.
  mutating func add(_ job: FilterJob) -> Bool {
    guard count < Self.jobsMax,
      cost(of: job.key) != .fatal || waiting[job.key]?.count ?? 0 < Self.fatalJobsMax
    else { return false }
    makeTurn(for: job.key)
    waiting[job.key, default: []].append(job)
    count += 1
    return true
  }

  var hasRunnableWork: Bool { Tier.allCases.contains(where: isRunnable) }

  /// Only cheap jobs are pipelined, because a stuck job delays the jobs behind it. Call `finish` afterwards.
  mutating func take() -> Work? {
    for step in 1...Tier.allCases.count {
      let tier = Tier.allCases[(lastTier.rawValue + step) % Tier.allCases.count]
      guard isRunnable(tier) else { continue }
      var work = Work(tier: tier, jobs: [])
      var bytes = 0
      while work.jobs.count < (tier == .cheap ? Self.pipelinedJobsMax : 1),
        bytes < Self.pipelinedBytesMax, let job = takeJob(tier)
      {
        bytes += job.byteCount
        work.jobs.append(job)
      }
      lastTier = tier
      running[tier.rawValue] += 1
      return work
    }
    return nil
  }

  mutating func record(_ cost: Cost, of key: Int) {
    let old = tier(of: key)
    if recentCosts.count >= Self.rememberedFiltersMax {
      (olderCosts, recentCosts) = (recentCosts, [:])
    }
    recentCosts[key] = cost
    let new = tier(of: key)
    guard old != new, waiting[key] != nil else { return }
    for tier in Tier.allCases { turns[tier.rawValue].removeAll { $0 == key } }
    turns[new.rawValue].append(key)
  }

  /// Frees the worker of `work`, and puts the jobs that are still in `work` back at the front of their filters' queues.
  mutating func finish(_ work: Work) {
    running[work.tier.rawValue] -= 1
    for job in work.jobs.reversed() {
      makeTurn(for: job.key)
      waiting[job.key, default: []].prepend(job)
    }
    count += work.jobs.count
    if Invariants.isEnabled { checkInvariants() }
  }

  private func cost(of key: Int) -> Cost? { recentCosts[key] ?? olderCosts[key] }

  private func tier(of key: Int) -> Tier {
    cost(of: key).map { $0 == .low ? .cheap : .expensive } ?? .unknown
  }

  private func isRunnable(_ tier: Tier) -> Bool {
    guard !turns[tier.rawValue].isEmpty else { return false }
    guard tier != .cheap else { return true }
    let expensive = running[Tier.expensive.rawValue]
    return expensive + running[Tier.unknown.rawValue] < max(1, workersMax - 1)
      && (tier == .unknown || expensive < max(1, workersMax / 2))
  }

  private mutating func makeTurn(for key: Int) {
    if waiting[key] == nil { turns[tier(of: key).rawValue].append(key) }
  }

  private mutating func takeJob(_ tier: Tier) -> FilterJob? {
    guard let key = turns[tier.rawValue].popFirst(), let job = waiting[key]?.popFirst() else {
      return nil
    }
    if waiting[key]?.isEmpty == true {
      waiting[key] = nil
    } else {
      turns[tier.rawValue].append(key)
    }
    count -= 1
    return job
  }

  private func checkInvariants() {
    precondition(
      turns.reduce(0) { $0 + $1.count } == waiting.count, "each waiting filter has one turn")
    precondition(waiting.values.reduce(0) { $0 + $1.count } == count, "the job count is wrong")
  }
}
