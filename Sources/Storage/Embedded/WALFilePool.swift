// Creates a lane's write-ahead log files before commits need them, and deletes the surplus ones.
import StorageCore
import Wire

final class WALFilePool {
  private unowned let lane: Lane
  private(set) var isCreatingFile = false

  init(_ lane: Lane) { self.lane = lane }

  /// Whether trims are waiting for log space that no checkpoint can free, because the disk is full. The limit on
  /// emergency files matters only on a failing disk, where each failed commit ends a file.
  var needsEmergencyFile: Bool {
    lane.space.isFull && lane.committer.isStalled && lane.committer.hasOnlyStagedTrims
      && lane.log.files.count(where: \.isEmergency) < lane.options.walFilesPerLane
  }

  /// Creates a file in the background if none is free and the limit allows another.
  func prepareSpareFile() {
    guard lane.log.free == nil, !isCreatingFile, !lane.isClosing else { return }
    let isEmergency = needsEmergencyFile
    guard isEmergency || lane.log.files.count < lane.options.walFilesPerLane else { return }
    isCreatingFile = true
    let (slot, bytes, options) = (lane.log.unusedSlot, lane.log.fileBytes, lane.options)
    let (disk, number, deleter) = (lane.context.disk, lane.context.number, lane.deleter)
    lane.context.checkpointExecutor.execute { [pacer = lane.context.pacer, lane = lane.confined] in
      let result = Result { () throws(DiskError) -> SharedFile in
        try deleter.clear(slot: slot)
        return isEmergency
          ? try LaneLog.createEmergencyFile(disk, lane: number, slot: slot, options)
          : try LaneLog.createFile(disk, lane: number, slot: slot, bytes: bytes, pacer: pacer)
      }
      lane.executor.execute { lane.value.filePool.created(slot, result, isEmergency: isEmergency) }
    }
  }

  private func created(_ slot: Int, _ result: Result<SharedFile, DiskError>, isEmergency: Bool) {
    isCreatingFile = false
    switch result {
    case .success(let file):
      lane.log.addFile(lane: lane.context.number, slot: slot, file, isEmergency: isEmergency)
      lane.counters.logFiles.set(lane.log.files.count)
    case .failure(let error):
      // The lane continues with its existing files, and tries again when it starts the next one.
      if error.kind == .full { lane.space.markFull() }
      if isEmergency, lane.committer.isStalled, !lane.committer.isCommitting {
        lane.committer.dropStaged(LogError(error))
      }
    }
    lane.committer.resumeIfStalled()
    lane.continueClosing()
  }

  /// Deletes free files that have the wrong size or exceed the limit, which recovery of a full log can cause.
  /// If the disk is full or `isSpaceLow`, only one free file is kept.
  func removeSpareFiles(isSpaceLow: Bool = false) {
    let idle = lane.log.files.filter { $0.state == .free && $0.pins == 0 }
    let irregular = idle.filter(\.isIrregular)
    let regular = idle.filter { !$0.isIrregular }
    let surplus = lane.log.files.count - irregular.count - lane.options.walFilesPerLane
    let count = lane.space.isFull || isSpaceLow ? regular.count - 1 : surplus
    let files = irregular + regular.prefix(max(0, count))
    guard !files.isEmpty else { return }
    lane.log.files.removeAll { file in files.contains { $0.slot == file.slot } }
    lane.counters.logFiles.set(lane.log.files.count)
    let deleter = lane.deleter
    lane.context.checkpointExecutor.execute { [lane = lane.confined] in
      deleter.deleteLogs(files.map(\.slot))
      lane.executor.execute { lane.value.filePool.prepareSpareFile() }
    }
  }
}
