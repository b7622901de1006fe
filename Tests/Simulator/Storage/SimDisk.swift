// Implements `Disk` on the simulated file system for one server process, with slow calls and injected faults.
import Engine
import NIOCore
import Wire

package final class SimDisk: Disk {
  private let state: Held<DiskState>

  init(_ state: DiskState) { self.state = Held(state) }

  package func open(_ path: String, create: Bool) throws(DiskError) -> any DiskFile {
    let state = state.value
    try state.begin("open", path, faults: state.faultRates.nameFaults)
    if let file = state.medium.file(at: path) { return SimFile(file, path: path, state) }
    guard create else { throw DiskError(.notFound, operation: "open", path: path, code: 2) }
    guard state.medium.isDirectory(SimFileSystem.parent(path)) else {
      throw DiskError(.notFound, operation: "open", path: path, code: 2)
    }
    try state.takeSpace(1, "open", path)
    state.note("create \(path)")
    return SimFile(state.medium.createFile(path), path: path, state)
  }

  package func exists(_ path: String) throws(DiskError) -> Bool {
    let state = state.value
    try state.begin("exists", path, faults: state.faultRates.readFaults)
    return state.medium.names[path] != nil
  }

  package func list(_ directory: String) throws(DiskError) -> [String] {
    let state = state.value
    try state.begin("list", directory, faults: state.faultRates.readFaults)
    return state.medium.list(directory)
  }

  package func createDirectory(_ path: String) throws(DiskError) {
    let state = state.value
    try state.begin("mkdir", path, faults: state.faultRates.nameFaults)
    state.note("mkdir \(path)")
    state.medium.createDirectory(path)
  }

  package func remove(_ path: String) throws(DiskError) {
    let state = state.value
    try state.begin("remove", path, faults: state.faultRates.nameFaults)
    state.note("remove \(path)")
    state.medium.remove(path)
  }

  package func rename(_ from: String, to: String) throws(DiskError) {
    let state = state.value
    try state.begin("rename", from, faults: state.faultRates.nameFaults)
    guard state.medium.names[from] != nil else {
      throw DiskError(.notFound, operation: "rename", path: from, code: 2)
    }
    state.note("rename \(from) to \(to)")
    state.medium.rename(from, to: to)
  }

  package func syncDirectory(_ path: String) throws(DiskError) {
    let state = state.value
    try state.begin("syncdir", path, faults: state.faultRates.syncFaults)
    guard state.medium.isDirectory(path) else {
      throw DiskError(.notFound, operation: "syncdir", path: path, code: 2)
    }
    state.note("sync directory \(path)")
    state.medium.syncNames(in: path)
  }

  package func witness() throws(DiskError) -> any SyncBarrier {
    let state = state.value
    try state.begin("witness", "", faults: state.faultRates.nameFaults)
    return SimSyncBarrier(state)
  }

  package func freeBytes() throws(DiskError) -> Int {
    let state = state.value
    try state.begin("statfs", "", faults: 0)
    return state.freeBytes
  }
}

final class SimSyncBarrier: SyncBarrier {
  private final class ReportedFailures {
    var failures: Int
    init(_ failures: Int) { self.failures = failures }
  }
  private let state: Held<DiskState>
  private let reported: Held<ReportedFailures>

  init(_ state: DiskState) {
    self.state = Held(state)
    reported = Held(ReportedFailures(state.medium.failures))
  }

  func syncAll() throws(DiskError) {
    let state = state.value
    do {
      try state.begin("syncfs", "", faults: state.faultRates.syncFaults)
    } catch {
      guard !state.isDead else { throw error }
      for number in state.medium.files.keys.sorted() {
        state.medium.failSync(state.medium.files[number]!)
      }
      reported.value.failures = state.medium.failures
      state.syncFailed()
      throw error
    }
    state.note("sync all")
    state.medium.syncAll()
    defer { reported.value.failures = state.medium.failures }
    if state.medium.failures > reported.value.failures {
      state.note("EIO sync all, from before")
      throw DiskError(.inputOutput, operation: "syncfs", path: "", code: 5)
    }
  }
}

/// The disk state of one server process: its open files, and when it is due to crash.
final class DiskState {
  let medium: SimFileSystem
  let injector: FaultInjector
  private let world: World
  var open: [(file: SimFileSystem.File, path: String)] = []
  var openMax = 0
  var isDead = false
  /// The number of operations until a scheduled crash, or a negative value if none is scheduled.
  var operationsLeft = -1
  /// The value that `operationsLeft` takes at the first failed sync.
  var operationsAfterFailedSync = -1
  var onLastOperation: () -> Void = {}

  init(_ medium: SimFileSystem, _ injector: FaultInjector, _ world: World) {
    self.medium = medium
    self.injector = injector
    self.world = world
  }

  var faultRates: FaultRates { injector.faultRates }

  func note(_ text: @autoclosure () -> String) { world.note(text()) }

  /// Starts a disk operation. Yields to other threads as a slow device would, and then throws if a fault is injected.
  func begin(_ operation: String, _ path: String, faults: Int) throws(DiskError) {
    if let thread = world.current, !isDead {
      if thread.mayBlock {
        thread.suspend()
      } else {
        world.violate("no disk call on an event loop", "\(operation) \(path)")
      }
    }
    guard !isDead else { throw DiskError(.other, operation: operation, path: path) }
    if operationsLeft >= 0 {
      operationsLeft -= 1
      if operationsLeft < 0 { onLastOperation() }
    }
    if injector.occurs(faults, path: path) {
      note("EIO \(operation) \(path)")
      throw DiskError(.inputOutput, operation: operation, path: path, code: 5)
    }
  }

  func syncFailed() {
    if operationsLeft < 0 { operationsLeft = operationsAfterFailedSync }
  }

  var freeBytes: Int {
    guard let capacity = faultRates.capacity else { return 1 << 40 }
    return max(0, capacity - medium.usedBytes(open: open.map(\.file)))
  }

  /// A database commit needs one free page on a disk that another program has filled.
  func writeDatabase(_ path: String) throws(MetaError) {
    guard faultRates.isFilled else { return }
    do { try takeSpace(SimFileSystem.pageBytes, "commit", path) } catch {
      throw .failed("\(error)")
    }
  }

  func takeSpace(_ bytes: Int, _ operation: String, _ path: String) throws(DiskError) {
    guard faultRates.capacity != nil, bytes > 0, freeBytes < bytes else { return }
    note("full: \(operation) \(path)")
    injector.faultCount += 1
    throw DiskError(.full, operation: operation, path: path, code: 28)
  }
}

final class SimFile: DiskFile {
  private final class Handle {
    let file: SimFileSystem.File
    let path: String
    let disk: DiskState
    var isClosed = false
    var failuresReported: Int
    init(_ file: SimFileSystem.File, path: String, _ disk: DiskState) {
      self.file = file
      self.path = path
      self.disk = disk
      failuresReported = file.isFailureReported ? file.failures : file.failures - 1
    }
  }
  private let held: Held<Handle>

  init(_ file: SimFileSystem.File, path: String, _ disk: DiskState) {
    held = Held(Handle(file, path: path, disk))
    disk.open.append((file, path))
    disk.openMax = max(disk.openMax, disk.open.count)
  }

  private var handle: Handle {
    let handle = held.value
    precondition(!handle.isClosed, "\(handle.path) was used after it was closed")
    return handle
  }

  package func read(
    at position: Int, count: Int, into buffer: inout ByteBuffer
  ) throws(DiskError) -> Int {
    let handle = handle
    let disk = handle.disk
    try disk.begin("read", handle.path, faults: disk.faultRates.readFaults)
    if !handle.file.lost.isEmpty, disk.injector.occurs(disk.faultRates.pageDrops) {
      disk.note("drop pages of \(handle.path)")
      disk.medium.dropCleanPages(of: handle.file)
    }
    let end = min(position + count, handle.file.cached.count)
    guard position < end else { return 0 }
    handle.file.cached.withUnsafeBytes { _ = buffer.writeBytes($0[position..<end]) }
    return end - position
  }

  package func write(_ buffers: [ByteBuffer], at position: Int) throws(DiskError) {
    let handle = handle
    let disk = handle.disk
    let total = buffers.reduce(0) { $0 + $1.readableBytes }
    let growth =
      (SimFileSystem.pages(position + total) - SimFileSystem.pages(handle.file.cached.count))
      * SimFileSystem.pageBytes
    do {
      try disk.begin("write", handle.path, faults: disk.faultRates.writeFaults)
      try disk.takeSpace(growth, "write", handle.path)
    } catch {
      // A failed write may still write a prefix of its data.
      if !disk.isDead { write(buffers, at: position, bytesMax: disk.injector.below(total + 1)) }
      throw error
    }
    write(buffers, at: position, bytesMax: total)
  }

  private func write(_ buffers: [ByteBuffer], at start: Int, bytesMax: Int) {
    var position = start
    var checksum: UInt32 = 0
    for buffer in buffers {
      buffer.withUnsafeReadableBytes { whole in
        let bytes = UnsafeRawBufferPointer(rebasing: whole.prefix(start + bytesMax - position))
        handle.disk.medium.write(bytes, at: position, in: handle.file)
        checksum = CRC32C.checksum(bytes, continuing: checksum)
        position += bytes.count
      }
    }
    handle.disk.note(
      "write \(handle.path) \(start)..<\(position) crc \(String(checksum, radix: 16))")
  }

  package func sync() throws(DiskError) {
    let handle = handle
    let disk = handle.disk
    do {
      try disk.begin("sync", handle.path, faults: disk.faultRates.syncFaults)
    } catch {
      if !disk.isDead { disk.medium.failSync(handle.file) }
      disk.syncFailed()
      reportFailures()
      throw error
    }
    disk.note("sync \(handle.path)")
    disk.medium.sync(handle.file)
    if reportFailures() {
      disk.note("EIO sync \(handle.path), from before")
      throw DiskError(.inputOutput, operation: "sync", path: handle.path, code: 5)
    }
  }

  /// Returns true if the file has had a failed sync that this handle has not yet reported.
  @discardableResult
  private func reportFailures() -> Bool {
    let handle = handle
    defer {
      handle.failuresReported = handle.file.failures
      handle.file.isFailureReported = true
    }
    return handle.failuresReported < handle.file.failures
  }

  package func size() throws(DiskError) -> Int {
    try handle.disk.begin("size", handle.path, faults: 0)
    return handle.file.cached.count
  }

  package func truncate(to size: Int) throws(DiskError) {
    let handle = handle
    try handle.disk.begin("truncate", handle.path, faults: handle.disk.faultRates.writeFaults)
    handle.disk.note("truncate \(handle.path) to \(size)")
    handle.disk.medium.truncate(handle.file, to: size)
  }

  package func prewrite(to size: Int) throws(DiskError) {
    let handle = handle
    let disk = handle.disk
    try disk.begin("prewrite", handle.path, faults: disk.faultRates.writeFaults)
    let old = handle.file.cached.count
    try disk.takeSpace(
      (SimFileSystem.pages(size) - SimFileSystem.pages(old)) * SimFileSystem.pageBytes, "prewrite",
      handle.path)
    guard size > old else { return }
    disk.note("prewrite \(handle.path) to \(size)")
    disk.medium.truncate(handle.file, to: size)
  }

  package func close() {
    let handle = handle
    handle.isClosed = true
    let disk = handle.disk
    if let index = disk.open.firstIndex(where: { $0.file === handle.file }) {
      disk.open.remove(at: index)
    }
  }
}
