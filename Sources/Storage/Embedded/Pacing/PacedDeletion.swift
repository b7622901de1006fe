// Frees the blocks of a large deleted file in steps, because a disk that discards them all at once stalls commits.
import StorageCore

/// Keeps a file open while its name is removed or replaced. Releasing this value frees whatever is left of the file.
struct PacedDeletion {
  private static let stepBytes = 512 << 10
  /// Freeing a smaller file takes no longer than a few commits.
  private static let bytesMin = 4 * stepBytes

  private let handle: SharedFile
  private let pacer: Pacer

  /// Returns nil if the file needs no pacing or cannot be opened.
  init?(_ path: String, bytes: Int, on disk: any Disk, _ pacer: Pacer?) {
    guard bytes >= Self.bytesMin, let pacer, pacer.isStoreCommitting,
      let file = try? disk.open(path, create: false)
    else { return nil }
    (handle, self.pacer) = (SharedFile(file), pacer)
  }

  /// Blocks. Does nothing while the file has another name or a reader.
  ///
  /// The removal of the name must be durable, because a power failure could otherwise bring back a shortened file.
  func shrink() {
    guard handle.file.isLastReference, var size = try? handle.file.size() else { return }
    // The steps continue when the log is short. They then have no pauses, but commits still pass between them.
    while size > Self.stepBytes, pacer.isStoreCommitting {
      size -= Self.stepBytes
      guard (try? handle.file.truncate(to: size)) != nil else { return }
      pacer.pause(afterFreeing: Self.stepBytes)
    }
  }
}
