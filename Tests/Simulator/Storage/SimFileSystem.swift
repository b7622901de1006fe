// An in-memory file system that models the page cache and what survives a power loss.
import Wire

/// Tracks each file and directory in two states: as programs see it, and as it is on the disk.
///
/// A crash loses data in pages of 4 KiB, tears pages at sectors of 512 B, and undoes unsynced directory operations. As
/// on Linux, a failed sync marks unwritten pages clean, and they read back as written until they are evicted.
final class SimFileSystem {
  static let pageBytes = 4096
  static let sectorBytes = 512

  final class File {
    let number: Int
    /// The bytes on the disk.
    var durable: [UInt8] = []
    /// The bytes that reads return.
    var cached: [UInt8] = []
    /// Pages that were modified since they were last written to the disk.
    var dirty: Set<Int> = []
    /// Pages that a failed sync marked clean without writing them.
    var lost: Set<Int> = []
    /// The number of failed syncs. Like Linux's `errseq_t`, each open handle reports a failure once, at its next sync.
    /// A new handle also reports it if no other handle has.
    var failures = 0
    var isFailureReported = true
    init(number: Int) { self.number = number }
  }

  enum Node: Equatable {
    case directory
    case file(Int)
  }

  /// A directory operation that a crash may undo.
  private enum NameChange {
    case create(String, Node)
    case remove(String)
    case rename(String, to: String, Node)

    /// Whether syncing `directory` makes the operation durable.
    func isIn(_ directory: String) -> Bool {
      switch self {
      case .create(let path, _), .remove(let path): SimFileSystem.parent(path) == directory
      case .rename(let from, let to, _): [from, to].map(SimFileSystem.parent).contains(directory)
      }
    }
  }

  private(set) var files: [Int: File] = [:]
  private(set) var names: [String: Node] = [:]
  private var durableNames: [String: Node] = [:]
  private var changes: [NameChange] = []
  private var fileCount = 0
  /// The number of failed syncs across all files.
  private(set) var failures = 0
  /// Decides which unsynced data survives.
  private var random: Random

  init(seed: UInt64) { random = Random(seed: seed ^ 0x6469_736b) }

  /// Returns a copy in which all current files and names are durable.
  func copy() -> SimFileSystem {
    let copy = SimFileSystem(seed: 0)
    copy.random = random
    copy.fileCount = fileCount
    copy.names = names
    copy.durableNames = names
    for (number, file) in files {
      let other = File(number: number)
      other.durable = file.cached
      other.cached = file.cached
      copy.files[number] = other
    }
    return copy
  }

  static func parent(_ path: String) -> String {
    guard let slash = path.lastIndex(of: "/") else { return "" }
    return String(path[..<slash])
  }

  // MARK: Names

  func file(at path: String) -> File? {
    guard case .file(let number)? = names[path] else { return nil }
    return files[number]!
  }

  func isDirectory(_ path: String) -> Bool { path.isEmpty || names[path] == .directory }

  func list(_ directory: String) -> [String] {
    let prefix = directory.isEmpty ? "" : directory + "/"
    return names.keys.filter { Self.parent($0) == directory && $0.hasPrefix(prefix) }
      .map { String($0.dropFirst(prefix.count)) }.sorted()
  }

  func createFile(_ path: String) -> File {
    fileCount += 1
    let file = File(number: fileCount)
    files[file.number] = file
    names[path] = .file(file.number)
    changes.append(.create(path, .file(file.number)))
    return file
  }

  func createDirectory(_ path: String) {
    if path.isEmpty || names[path] == .directory { return }
    createDirectory(Self.parent(path))
    names[path] = .directory
    changes.append(.create(path, .directory))
  }

  func remove(_ path: String) {
    for name in names.keys.filter({ $0 == path || $0.hasPrefix(path + "/") }).sorted().reversed() {
      names[name] = nil
      changes.append(.remove(name))
    }
    forgetUnnamedFiles()
  }

  func rename(_ from: String, to: String) {
    let node = names[from]!
    names[from] = nil
    names[to] = node
    changes.append(.rename(from, to: to, node))
    forgetUnnamedFiles()
  }

  /// Drops files that have no name and that a crash cannot bring back. Open handles keep their own references.
  private func forgetUnnamedFiles() {
    guard changes.isEmpty else { return }
    var named: Set<Int> = []
    for node in names.values { if case .file(let number) = node { named.insert(number) } }
    for number in files.keys where !named.contains(number) { files[number] = nil }
  }

  /// Makes the names in `directory` durable.
  func syncNames(in directory: String) {
    for change in changes where change.isIn(directory) { apply(change) }
    changes.removeAll { $0.isIn(directory) }
    forgetUnnamedFiles()
  }

  private func apply(_ change: NameChange) {
    switch change {
    case .create(let path, let node): durableNames[path] = node
    case .remove(let path): durableNames[path] = nil
    case .rename(let from, let to, let node):
      if durableNames[from] == node { durableNames[from] = nil }
      durableNames[to] = node
    }
  }

  func syncAll() {
    for number in files.keys.sorted() { sync(files[number]!) }
    for change in changes { apply(change) }
    changes = []
    forgetUnnamedFiles()
  }

  // MARK: Bytes

  func write(_ bytes: UnsafeRawBufferPointer, at position: Int, in file: File) {
    guard !bytes.isEmpty else { return }
    let end = position + bytes.count
    let oldEnd = file.cached.count
    if end > oldEnd { file.cached += [UInt8](repeating: 0, count: end - oldEnd) }
    file.cached.withUnsafeMutableBytes { cached in
      UnsafeMutableRawBufferPointer(rebasing: cached[position..<end]).copyMemory(from: bytes)
    }
    touch(min(position, oldEnd)..<end, of: file)
  }

  func truncate(_ file: File, to size: Int) {
    let old = file.cached.count
    if size < old {
      file.cached.removeLast(old - size)
      // The remainder of a partly truncated page must read as zeros if the file grows again.
      if size % Self.pageBytes != 0 { touch(size - 1..<size, of: file) }
    } else if size > old {
      file.cached += [UInt8](repeating: 0, count: size - old)
      touch(old..<size, of: file)
    }
  }

  private func touch(_ range: Range<Int>, of file: File) {
    guard !range.isEmpty else { return }
    for page in (range.lowerBound / Self.pageBytes)...((range.upperBound - 1) / Self.pageBytes) {
      file.dirty.insert(page)
      file.lost.remove(page)
    }
  }

  /// Writes all dirty pages to the disk.
  func sync(_ file: File) {
    guard file.lost.isEmpty else {
      // Pages that an earlier failed sync lost are not written again.
      for page in file.dirty.sorted() { deliver(page, of: file) }
      file.dirty = []
      resizeDurable(file, to: file.cached.count)
      return
    }
    file.durable = file.cached
    file.dirty = []
  }

  /// Simulates a failed sync: only some dirty pages reach the disk, but all are marked clean.
  func failSync(_ file: File) {
    for page in file.dirty.sorted() {
      if random.oneIn(3) { deliver(page, of: file) } else { file.lost.insert(page) }
    }
    file.dirty = []
    file.failures += 1
    file.isFailureReported = false
    failures += 1
  }

  private func deliver(_ page: Int, of file: File) {
    let start = page * Self.pageBytes
    let end = max(start, min(start + Self.pageBytes, file.cached.count))
    copyToPlatter(start..<end, of: file)
  }

  private func copyToPlatter(_ range: Range<Int>, of file: File) {
    guard !range.isEmpty else { return }
    if file.durable.count < range.upperBound { resizeDurable(file, to: range.upperBound) }
    file.durable.withUnsafeMutableBytes { durable in
      file.cached.withUnsafeBytes { cached in
        UnsafeMutableRawBufferPointer(rebasing: durable[range])
          .copyMemory(from: UnsafeRawBufferPointer(rebasing: cached[range]))
      }
    }
  }

  private func resizeDurable(_ file: File, to size: Int) {
    let now = file.durable.count
    if size < now {
      file.durable.removeLast(now - size)
    } else {
      file.durable += [UInt8](repeating: 0, count: size - now)
    }
  }

  /// Simulates cache eviction: pages that a failed sync lost revert to their contents on the disk.
  func dropCleanPages(of file: File) {
    for page in file.lost.sorted() {
      let start = page * Self.pageBytes
      let end = min(start + Self.pageBytes, file.cached.count)
      for position in start..<max(start, end) {
        file.cached[position] = position < file.durable.count ? file.durable[position] : 0
      }
    }
    file.lost = []
  }

  /// Returns the space used by named and open files, rounded up to pages.
  func usedBytes(open: [File]) -> Int {
    var numbers: Set<Int> = []
    for node in names.values { if case .file(let number) = node { numbers.insert(number) } }
    var bytes = 0
    for number in numbers { bytes += Self.pages(files[number]!.cached.count) * Self.pageBytes }
    for file in open where numbers.insert(file.number).inserted {
      bytes += Self.pages(file.cached.count) * Self.pageBytes
    }
    return bytes
  }

  static func pages(_ bytes: Int) -> Int { (bytes + pageBytes - 1) / pageBytes }

  // MARK: Power loss

  /// The percentages of unsynced changes that survive a crash.
  struct CrashSurvival {
    var pagesKept: Int
    var pagesTorn: Int
    var namesKept: Int
    /// Whether a prefix of the directory operations survives, as with a journal, instead of a random subset.
    var namesInOrder: Bool

    static func draw(_ random: inout Random) -> CrashSurvival {
      CrashSurvival(
        pagesKept: [0, 0, 30, 60, 100][random.below(5)], pagesTorn: [0, 20, 50][random.below(3)],
        namesKept: [0, 50, 50, 100][random.below(4)], namesInOrder: random.oneIn(2))
    }
  }

  /// The files that exist or that a power loss can bring back, sorted by path.
  var recoverableFiles: [(path: String, file: File)] {
    var entries = durableNames.map { (path: $0.key, node: $0.value) }
    for change in changes {
      switch change {
      case .create(let path, let node), .rename(_, let path, let node): entries.append((path, node))
      case .remove: break
      }
    }
    let directories = Set(entries.filter { $0.node == .directory }.map(\.path))
    func isReachable(_ path: String) -> Bool {
      let parent = Self.parent(path)
      return parent.isEmpty || directories.contains(parent) && isReachable(parent)
    }
    return entries.sorted { $0.path < $1.path }.compactMap { path, node in
      guard case .file(let number) = node, isReachable(path) else { return nil }
      return files[number].map { (path, $0) }
    }
  }

  /// Simulates a power loss. Synced data survives, and unsynced data survives at random.
  func crash(_ survival: CrashSurvival) {
    var isKeeping = true
    for change in changes {
      let isKept = random.below(100) < survival.namesKept
      if !isKept { isKeeping = false }
      if survival.namesInOrder ? isKeeping : isKept { apply(change) }
    }
    changes = []
    dropOrphans()
    names = durableNames
    for number in files.keys.sorted() { crash(files[number]!, survival) }
    forgetUnnamedFiles()
  }

  /// Removes entries whose parent directory did not survive.
  private func dropOrphans() {
    for path in durableNames.keys.sorted() {
      let parent = Self.parent(path)
      if !parent.isEmpty && durableNames[parent] != .directory { durableNames[path] = nil }
    }
  }

  private func crash(_ file: File, _ survival: CrashSurvival) {
    let newSize = file.cached.count
    let oldSize = file.durable.count
    for page in file.dirty.sorted() {
      let drawn = random.below(100)
      if drawn < survival.pagesKept {
        deliver(page, of: file)
      } else if drawn < survival.pagesKept + survival.pagesTorn {
        tear(page, of: file)
      }
    }
    // The file may have its old size, its new size, or end at the last page that was written.
    if !file.dirty.isEmpty || newSize != oldSize {
      switch random.below(3) {
      case 0: resizeDurable(file, to: newSize)
      case 1: if newSize > oldSize && survival.pagesKept == 0 { resizeDurable(file, to: oldSize) }
      default: break
      }
    }
    file.dirty = []
    file.lost = []
    file.cached = file.durable
    // The kernel forgets failed syncs when it restarts.
    file.isFailureReported = true
  }

  private func tear(_ page: Int, of file: File) {
    let start = page * Self.pageBytes
    for sector in stride(from: start, to: start + Self.pageBytes, by: Self.sectorBytes) {
      let end = min(sector + Self.sectorBytes, file.cached.count)
      guard sector < end, random.oneIn(2) else { continue }
      copyToPlatter(sector..<end, of: file)
    }
  }

  /// Flips one stored bit.
  func rot(_ file: File, bit: Int) {
    file.durable[bit / 8] ^= 1 << (bit % 8)
    file.cached[bit / 8] = file.durable[bit / 8]
  }

  /// Durably truncates a file, to simulate corruption.
  func cutOff(_ file: File, at size: Int) {
    resizeDurable(file, to: size)
    file.cached = file.durable
  }
}
