// One copy of a store in `OwnershipSimulation`: its catalog, and a process that keeps trying to change the bucket.
import BucketControl
import Engine
import Logging
import NIOCore
import Wire

package enum OwnershipBug: String, CaseIterable, Sendable, Codable {
  case fenceNotStored, claimNotStored
}

final class OwnershipModel {
  let world: World
  /// When a completed takeover of each store was first observed.
  var fencedAt: [String: Int64] = [:]
  var changes = 0
  /// The requests of all stores, including reads.
  var requests = 0

  init(_ world: World) { self.world = world }
}

final class SimOwningStore: CustomStringConvertible {
  let rows: MetaRows
  var settings = BucketOwner.Settings()
  var isCloned = false
  /// An idle store neither changes the bucket nor reports any activity.
  var isIdle = false
  private(set) var owner: BucketOwner?
  private(set) var isOpening = false
  /// Whether the latest deletion succeeded.
  private(set) var canDelete = false
  private var attempts = 0
  private let model: OwnershipModel
  private var process: (thread: SimExecutor, disk: SimExecutor, context: BucketContext)?
  /// The ID of the last process. Nil if the override may have changed it.
  private var lastID: String?

  init(_ rows: MetaRows, _ model: OwnershipModel) {
    self.rows = rows
    self.model = model
  }

  private var world: World { model.world }
  var isTakingOver: Bool { owner.map { $0.identity.isTakingOver && !$0.isFenced } ?? false }
  var description: String { "\(owner?.identity.id ?? "down"), deletes: \(canDelete)" }

  func start(
    _ intent: BucketOwner.Intent, _ bucket: SimBucket, _ injector: FaultInjector, name: String,
    seed: UInt64, bug: OwnershipBug?
  ) {
    crash()
    (settings.intent, isOpening) = (intent, true)
    if intent == .takeOverByForce { lastID = nil }
    world.note("\(name) starts to \(intent)")
    let thread = SimExecutor(world.makeThread(name, mayBlock: false))
    let disk = SimExecutor(world.makeThread("\(name)-catalog", mayBlock: true))
    let meta = SimMeta(rows, DiskState(SimFileSystem(seed: seed), injector, world), on: disk)
    let logger = Logger(label: name) { _ in SwiftLogNoOpLogHandler() }
    let context = BucketContext(
      meta: meta, on: thread, time: SimTime(world), seed: seed, logger: logger)
    process = (thread, disk, context)
    let held = Held(self)
    let watched = WatchedBucket(bucket, bug: bug) { changed in
      held.value.model.requests += 1
      if intent == .rehearse, let changed {
        held.value.world.violate("a rehearsal changes nothing", changed)
      }
    }
    context.spawn { [settings] in
      let owner = try? await BucketOwner.open(
        watched, as: context.loadIdentity(settings), settings, context)
      held.value.opened(owner)
    }
  }

  func release() {
    guard let owner else { return }
    owner.stop()
    process?.context.spawn { await owner.release() }
  }

  func crash() {
    guard let process = process.take() else { return }
    world.note("\(process.thread.thread.name) ends")
    world.kill { $0 === process.thread.thread || $0 === process.disk.thread }
    (owner, isOpening, canDelete) = (nil, false, false)
  }

  private func opened(_ opened: BucketOwner?) {
    (owner, isOpening) = (opened, false)
    guard let id = opened?.identity.id else { return world.note("the start fails") }
    world.note("runs as \(id)")
    if !isCloned, lastID ?? id != id { world.violate("a restart keeps the store's ID", id) }
    lastID = id
    opened?.observeActivity { [held = Held(self)] in held.value.attempts }
    change(deletes: false)
  }

  private func change(deletes: Bool) {
    guard let owner, let thread = process?.thread else { return }
    let again: @Sendable () -> Void = { [held = Held(self)] in held.value.change(deletes: !deletes)
    }
    guard !isIdle else {
      canDelete = false
      thread.schedule(after: .seconds(5), again)
      return
    }
    attempts += 1
    let (identity, now) = (owner.identity, world.nanoseconds)
    for store in identity.adopted where model.fencedAt[store] == nil { model.fencedAt[store] = now }
    // A listing of the fences admits changes for one second.
    let isFenced = model.fencedAt[identity.id].map { now - $0 > 1_000_000_000 } ?? false
    let reply = thread.confine { [self] (result: Result<Void, ObjectError>) in
      if deletes { canDelete = result.failure == nil }
      if result.failure == nil {
        model.changes += 1
        if isFenced { world.violate("a replaced store changes no objects", identity.id) }
      }
      thread.schedule(after: .milliseconds(300), again)
    }
    let name = "\(identity.id)/probe"
    if deletes { return owner.objects.delete(name, on: thread, reply: reply) }
    owner.objects.put(name, ByteBuffer(string: name), on: thread, reply: reply)
  }
}

/// Reports each request, with the object's name if it is a change, and plants the bugs.
private final class WatchedBucket: ObjectStore {
  private let base: SimBucket
  private let bug: OwnershipBug?
  private let changed: @Sendable (String?) -> Void

  init(_ base: SimBucket, bug: OwnershipBug?, changed: @escaping @Sendable (String?) -> Void) {
    self.base = base
    self.bug = bug
    self.changed = changed
  }

  func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    changed(name)
    let isLost = bug.map {
      $0 == .fenceNotStored ? name.hasPrefix("fences/") : name.hasSuffix("/claim")
    }
    base.put(isLost == true ? "lost" : name, body, on: executor, reply: reply)
  }

  func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>) {
    changed(name)
    base.delete(name, on: executor, reply: reply)
  }

  func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    changed(nil)
    base.get(name, range: range, on: executor, reply: reply)
  }

  func list(_ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>) {
    changed(nil)
    base.list(prefix, on: executor, reply: reply)
  }

  func listOldVersions(
    _ prefix: String, on executor: any Executor, reply: @escaping Reply<[ObjectVersion]>
  ) {
    base.listOldVersions(prefix, on: executor, reply: reply)
  }

  func delete(_ version: ObjectVersion, on executor: any Executor, reply: @escaping Reply<Void>) {
    base.delete(version, on: executor, reply: reply)
  }
}
