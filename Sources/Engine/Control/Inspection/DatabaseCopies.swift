// Temporary copies of databases, because SQLite creates files even when it only reads.
import Glibc
import NIOCore
import Wire

/// A temporary directory, which is removed when this object is released.
final class DatabaseCopies {
  static let catalog = "catalog.db"
  static func checkpoint(_ lane: Int) -> String { "\(LaneFiles.directory(lane))/checkpoint.db" }

  private static let chunkBytes = 1 << 20
  private let source: PosixDisk
  private let directory: String
  private let target: PosixDisk
  private var known: [String: String] = [:]

  init(of source: PosixDisk) throws(InspectionFailure) {
    self.source = source
    let parent = getenv("TMPDIR").map { String(cString: $0) } ?? "/tmp"
    var template = Array("\(parent)/millrace-look-XXXXXX".utf8CString)
    guard mkdtemp(&template) != nil else {
      throw InspectionFailure(
        description: "cannot create a directory in \(parent): \(String(cString: strerror(errno)))")
    }
    directory = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    do {
      target = try PosixDisk(directory, access: .exclusive)
    } catch {
      throw InspectionFailure(description: "\(directory): \(error)")
    }
  }

  deinit {
    for name in (try? target.list("")) ?? [] { try? target.remove(name) }
    rmdir(directory)
  }

  /// Copies the database and its SQLite write-ahead log, and returns the copy's path. The original must not be in use.
  func path(of name: String) throws(MetaError) -> String {
    if let path = known[name] { return path }
    let copy = name.split(separator: "/").joined(separator: "-")
    do throws(DiskError) {
      try self.copy(name, to: copy)
      if try source.exists(name + "-wal") { try self.copy(name + "-wal", to: copy + "-wal") }
    } catch {
      throw .failed(
        "\(error.operation) \(error.path): \(String(cString: strerror(error.code)))")
    }
    let path = "\(directory)/\(copy)"
    known[name] = path
    return path
  }

  private func copy(_ name: String, to copy: String) throws(DiskError) {
    let from = try source.open(name, create: false)
    defer { from.close() }
    let to = try target.open(copy, create: true)
    defer { to.close() }
    var position = 0
    while true {
      var chunk = ByteBuffer()
      let count = try from.read(at: position, count: Self.chunkBytes, into: &chunk)
      guard count > 0 else { return }
      try to.write([chunk], at: position)
      position += count
    }
  }
}
