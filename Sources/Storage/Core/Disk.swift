// The file system interface of the embedded store, which lets the simulator inject failures and lose writes.
import Glibc
import NIOCore
import Wire

/// The files in a data directory. Paths are relative to it and use "/" as the separator. Every call blocks.
public protocol Disk: AnyObject, Sendable {
  /// Opens a file for reading and writing.
  func open(_ path: String, create: Bool) throws(DiskError) -> any DiskFile
  func exists(_ path: String) throws(DiskError) -> Bool
  /// Returns the sorted names in a directory, or an empty list if it does not exist.
  func list(_ directory: String) throws(DiskError) -> [String]
  /// Creates the directory and any missing parents.
  func createDirectory(_ path: String) throws(DiskError)
  /// Removes a file or a directory tree. Succeeds if the path does not exist.
  func remove(_ path: String) throws(DiskError)
  func rename(_ from: String, to: String) throws(DiskError)
  /// Makes creations, renames and removals in a directory durable.
  func syncDirectory(_ path: String) throws(DiskError)
  /// Returns a sync barrier for all writes from now on, for checkpoints that write thousands of files.
  func witness() throws(DiskError) -> any SyncBarrier
  func freeBytes() throws(DiskError) -> Int
}

/// A sync barrier for a whole file system, which also reports the write errors since its creation.
public protocol SyncBarrier: AnyObject, Sendable {
  /// Makes all writes durable (`syncfs`). Throws if any write since the barrier's creation failed, even if that error
  /// was already reported elsewhere, because the kernel has marked the affected pages clean.
  func syncAll() throws(DiskError)
}

/// An open file. Its owner must call `close` exactly once.
public protocol DiskFile: AnyObject, Sendable {
  /// Appends `count` bytes from `position` to `buffer`, or fewer at the end of the file. Returns their number.
  func read(at position: Int, count: Int, into buffer: inout ByteBuffer) throws(DiskError) -> Int
  /// Writes `buffers` completely and consecutively, starting at `position`.
  func write(_ buffers: [ByteBuffer], at position: Int) throws(DiskError)
  /// Writes at the speed of the disk, so that syncs of other files do not wait behind a backlog. Does not sync.
  func writePaced(_ buffer: ByteBuffer, at position: Int) throws(DiskError)
  /// Waits until the disk has received the last chunk of `writePaced`. This does not make it durable.
  func awaitPaced() throws(DiskError)
  /// Makes written bytes, and the size needed to read them, durable (`fdatasync`).
  func sync() throws(DiskError)
  func size() throws(DiskError) -> Int
  func truncate(to size: Int) throws(DiskError)
  /// Fills the file with zeros up to `size`, so that later writes change no metadata.
  func prewrite(to size: Int) throws(DiskError)
  /// Extends the file to `size` and allocates its disk space, if possible without writing it.
  func allocate(to size: Int) throws(DiskError)
  func close()
}

extension DiskFile {
  public func allocate(to size: Int) throws(DiskError) { try prewrite(to: size) }

  public func writePaced(_ buffer: ByteBuffer, at position: Int) throws(DiskError) {
    try write([buffer], at: position)
  }

  public func awaitPaced() throws(DiskError) {}
}

public struct DiskError: Error, Sendable, Equatable {
  public enum Kind: Sendable, Equatable {
    case notFound
    /// The disk is full or a quota is exhausted.
    case full
    case inputOutput
    case other
  }
  public var kind: Kind
  public var operation: String
  public var path: String
  /// The `errno` value, or 0.
  public var code: Int32
  public init(_ kind: Kind, operation: String, path: String, code: Int32 = 0) {
    self.kind = kind
    self.operation = operation
    self.path = path
    self.code = code
  }
}

extension DiskError: CustomStringConvertible {
  /// For example, `open lanes/0/wal-1.log: Permission denied`.
  public var description: String {
    "\(operation) \(path): \(code == 0 ? "\(kind)" : String(cString: strerror(code)))"
  }
}
