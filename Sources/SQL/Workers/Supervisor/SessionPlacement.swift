// Decides which continuous worker serves each session.
import Wire

/// A session stays on its worker, because its transaction is open between calls. The workers form four groups, so that
/// neither a preview nor a slow statement delays the other queries and views:
///
/// - One worker validates definitions.
/// - A quarter runs temporary sessions.
/// - A quarter runs isolated statements, which were recently slow or were running when their worker ended.
/// - The others run the remaining statements.
///
/// Invariant: all claims on a file belong to one worker, whose queue orders them. No two processes open the same file.
struct SessionPlacement {
  enum Group { case validation, temporary, isolated, regular }

  static let workersMin = 4
  static let validationWorker = 0
  static let temporarySessionsMax = 64
  /// A statement that is opened later than this after its last incident returns to the regular workers.
  static let isolationTime = Duration.seconds(600)

  let groups: [Group]
  private let filesMax: Int
  /// The number of claims on each worker.
  private var loads: [Int]
  /// The sessions and removals that use each file.
  private var claims: [String: (worker: Int, count: Int)] = [:]
  private var temporaryCount = 0
  private var isolatedUntil: [String: Duration] = [:]

  init(workers: Int, sessionsMax: Int) {
    precondition(workers >= Self.workersMin)
    let quarter = workers / 4
    groups =
      [.validation] + Array(repeating: .temporary, count: quarter)
      + Array(repeating: .isolated, count: quarter)
      + Array(repeating: .regular, count: workers - 1 - 2 * quarter)
    loads = Array(repeating: 0, count: workers)
    filesMax = sessionsMax
  }

  /// Returns the worker for a new session, or nil if the limit on sessions is reached.
  mutating func admit(file: String, isTemporary: Bool, now: Duration) -> Int? {
    if isTemporary {
      guard temporaryCount < Self.temporarySessionsMax else { return nil }
      return claim(file, in: .temporary)
    }
    guard claims[file] != nil || claims.count - temporaryCount < filesMax else { return nil }
    let isIsolated = isolatedUntil[file].map { now < $0 } ?? false
    return claim(file, in: isIsolated ? .isolated : .regular)
  }

  /// Returns the worker whose thread removes the file.
  mutating func admitRemoval(of file: String) -> Int {
    isolatedUntil[file] = nil
    return claim(file, in: .regular)
  }

  /// Ends one session or removal.
  mutating func release(_ file: String) {
    guard let (worker, count) = claims[file] else { preconditionFailure("\(file) has no claim") }
    claims[file] = count == 1 ? nil : (worker, count - 1)
    loads[worker] -= 1
    if groups[worker] == .temporary { temporaryCount -= 1 }
  }

  mutating func isolate(_ file: String, now: Duration) {
    isolatedUntil = isolatedUntil.filter { now < $0.value }
    isolatedUntil[file] = now + Self.isolationTime
  }

  private mutating func claim(_ file: String, in group: Group) -> Int {
    let leastLoaded = groups.indices.filter { groups[$0] == group }.min { loads[$0] < loads[$1] }
    let (worker, count) = claims[file] ?? (leastLoaded ?? 0, 0)
    claims[file] = (worker, count + 1)
    loads[worker] += 1
    if group == .temporary { temporaryCount += 1 }
    return worker
  }
}
