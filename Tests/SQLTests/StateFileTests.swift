// Compares a state file whose keyspaces move to merge trees with an ordered dictionary.
import CSQLite
import Glibc
import NIOCore
import Samples
import Testing
import Wire

@testable import SQLCore

@Suite struct StateFileTests {
  @Test(arguments: seeds(20))
  func stateEqualsAnOrderedDictionary(seed: UInt64) throws {
    let model = try StateModel(seed: seed)
    for _ in 0..<70 { try model.step() }
    try model.rebuild()
    #expect(model.hasHadTree)
  }

  @Test func onlyAFileWithAMergeTreeHasTheNewFormat() throws {
    let model = try StateModel(seed: 1)
    try model.fill(count: 3)
    #expect(try model.integer("PRAGMA user_version") == 2)
    try model.fill(count: 300)
    #expect(try model.integer("PRAGMA user_version") == 3)
  }

  @Test func replacedEntriesAreRemovedAndDeletionsFreeSpaceAtOnce() throws {
    let model = try StateModel(seed: 2)
    for _ in 0..<20 { try model.fill(count: 200) }
    let full = try model.state.size().bytes
    #expect(try model.integer("SELECT sum(length(data)) FROM blocks") < 3 * 200 * 120)
    try model.state.begin()
    try model.state.delete(StateModel.numberedKey(7))
    #expect(try model.state.size().bytes < full)
    try model.state.clear(.first)
    try model.commit()
    #expect(try model.integer("SELECT count(*) FROM blocks") == 0)
  }

  @Test func aFilterRejectsAlmostAllOtherKeys() throws {
    let probes = (0..<10_000).map {
      StateModel.numberedKey($0).withUnsafeReadableBytes(RunFilter.Probe.init)
    }
    let words = RunFilter.words(for: Array(probes[..<5000]))
    let filter = try #require(words.withUnsafeBytes { RunFilter(stored: $0) })
    #expect(probes[..<5000].allSatisfy(filter.mayContain))
    #expect(probes[5000...].count(where: filter.mayContain) < 40)
  }

  @Test func aChangedByteInABlockMarksTheFileAsCorrupt() throws {
    let model = try StateModel(seed: 3)
    for _ in 0..<10 { try model.fill(count: 100) }
    try model.state.connection.execute(
      "UPDATE blocks SET data = CAST(substr(data, 1, length(data) - 1) || x'78' AS BLOB)")
    try model.reopen()
    #expect(throws: SQLError.self) { try model.state.get(StateModel.numberedKey(7)) }
    #expect(model.state.connection.isCorrupt)
  }
}

/// Applies random operations to a state file and to a dictionary. Invariant: both have the same entries.
private final class StateModel {
  typealias Entries = [[UInt8]: [UInt8]]

  /// The keyspaces that end with 4 stay in the table, between those that move.
  private static let keyspaces: [[UInt8]] = [
    [1], [1], [1], [1], [2], [4], [13, 1, 3], [13, 1, 4],
  ]

  private(set) var hasHadTree = false
  var state: StateFile { opened!.state }
  private var opened: (state: StateFile, reader: ViewFileReader)?
  private let directory: String
  private let tuning: MergeTreeTuning
  private var random: Random
  private var entries = Entries()
  private var committed = Entries()
  private var snapshots: [Int: Entries] = [:]
  private var journal: [[ByteBuffer]] = []
  /// The steps with which the last complete sweep and the current one started.
  private var (replayStart, sweepStart) = (0, 0)
  private var sweepPosition: ByteBuffer?

  init(seed: UInt64) throws {
    var template = Array("/tmp/millrace-state-XXXXXX".utf8CString)
    directory = String(cString: try #require(mkdtemp(&template)))
    var random = Random(seed: seed)
    tuning = MergeTreeTuning(
      tableBytesMax: random.element(of: [500, 3000]), moveBytes: random.element(of: [200, 5000]),
      bufferBytesMax: random.element(of: [700, 100_000]),
      blockBytes: random.element(of: [60, 400]),
      segmentKeys: random.element(of: [3, 40]), mergeBytesMin: 1,
      smallRunBytes: random.element(of: [0, 1000, 100_000]),
      filterBytesMax: random.element(of: [0, 300, 100_000]))
    self.random = random
    try reopen()
  }

  deinit {
    opened = nil
    StateFile.remove(at: directory + "/state")
    rmdir(directory)
  }

  static func numberedKey(_ number: Int) -> ByteBuffer { ByteBuffer(string: "\u{1}\(number)") }

  /// Rolls back the open transaction.
  func reopen(removingFile: Bool = false) throws {
    opened = nil
    if removingFile { StateFile.remove(at: directory + "/state") }
    let state = try StateFile.open(path: directory + "/state", isTemporary: false, tuning: tuning)
    for keyspace in Self.keyspaces where keyspace.last != 4 {
      state.allowMergeTree(for: KeyRange(prefix: ByteBuffer(bytes: keyspace)))
    }
    opened = (state, ViewFileReader(of: state))
    (entries, snapshots) = (committed, [:])
  }

  func integer(_ sql: String) throws -> Int {
    try state.connection.integer(state.connection.prepare(sql))
  }

  func fill(count: Int) throws {
    try state.begin()
    for number in 0..<count {
      try state.put(Self.numberedKey(number), ByteBuffer(repeating: 9, count: 100))
    }
    try commit()
  }

  func commit() throws {
    journal.append(try state.takeChanges())
    try state.commit(StateVersion(step: Int64(journal.count)))
    committed = entries
  }

  func step() throws {
    try state.begin()
    // A small step after large ones advances a merge only a little, so that merges span several steps.
    for _ in 0..<random.element(of: [1, 1, 2, 10, 120]) { try operate() }
    try checkRows(snapshot: nil, equal: committed)
    switch draw(20) {
    case 0: try reopen()
    case 1:
      // The journal has the step, but the file does not.
      journal.append(try state.takeChanges())
      committed = entries
      try reopen()
      try state.replay(journal[journal.count - 1])
      try state.commit(StateVersion(step: Int64(journal.count)))
    case 2...8:
      try sweep()
      try commit()
    default: try commit()
    }
    if draw(40) == 0 { try rebuild() }
    if draw(5) == 0 { try checkAll() }
    let number = draw(8)
    if number < 2 {
      snapshots[number] = snapshots[number] ?? committed
      try checkRows(snapshot: number, equal: snapshots[number] ?? [:])
    } else if number == 2 {
      snapshots[0] = nil
      opened?.reader.release(snapshot: 0)
    }
  }

  func rebuild() throws {
    try reopen(removingFile: true)
    for changes in journal[replayStart...] { try state.replay(changes) }
    try state.commit(StateVersion(step: Int64(journal.count)))
    try checkAll()
  }

  private func sweep() throws {
    if sweepPosition == nil { sweepStart = journal.count }
    if case .continues(let next) = try state.sweep(.init(position: sweepPosition, bytesMax: 4000)) {
      sweepPosition = next
    } else {
      (sweepPosition, replayStart) = (nil, sweepStart)
    }
  }

  private func operate() throws {
    let key = randomKey()
    let buffer = ByteBuffer(bytes: key)
    switch draw(200) {
    case 0..<110:
      let value = randomValue()
      try state.put(buffer, ByteBuffer(bytes: value))
      entries[key] = value
    case 110..<120:
      let value: [UInt8] = [1, 7]
      let isNew = try key.withUnsafeBytes { key in
        try value.withUnsafeBytes { try state.putIfNew(key, $0) }
      }
      #expect(isNew == (entries[key] == nil))
      entries[key] = entries[key] ?? value
    case 120..<150:
      try state.delete(buffer)
      entries[key] = nil
    case 150..<190: #expect(try state.get(buffer).map { Array(buffer: $0) } == entries[key])
    case 190..<196:
      let end = randomKey()
      let found = try state.first(20, in: KeyRange(start: buffer, end: ByteBuffer(bytes: end)))
      let expected = Self.keys(of: entries, from: key, to: end).prefix(20)
      #expect(found.map { Array(buffer: $0.key) } == Array(expected))
      #expect(found.map { Array(buffer: $0.value) } == expected.map { entries[$0] })
    case 196: state.releaseMemory()
    default:
      let ranges = [
        (key, key + [255]), (key, key + [255]), (key, key + [255]), ([key[0]], [key[0], 1, 3, 1]),
        draw(8) == 0 ? (draw(2) == 0 ? [0] : key, randomKey()) : (key, key + [0]),
      ]
      let (start, end) = random.element(of: ranges)
      let expected = Self.keys(of: entries, from: start, to: end)
      let range = KeyRange(start: ByteBuffer(bytes: start), end: ByteBuffer(bytes: end))
      #expect(try state.delete(range) == expected.count)
      for key in expected { entries[key] = nil }
    }
  }

  private func checkAll() throws {
    var found: [(key: [UInt8], value: [UInt8])] = []
    try state.scan(from: .empty, to: RawBytes(literal: "\u{7f}")) { entry in
      found.append((Array(entry.key), Array(entry.value)))
      return true
    }
    try #require(found.map(\.key) == Self.keys(of: entries, from: [], to: [127]))
    try #require(found.allSatisfy { entries[$0.key] == $0.value })
    let trees = try MergeTrees(on: state.connection, tuning)
    try trees.load(forWriting: false)
    for tree in trees.all {
      hasHadTree = true
      let own = found.filter { $0.key.withUnsafeBytes(tree.covers) }
      #expect(tree.manifest.liveBytes == own.reduce(0) { $0 + $1.key.count + $1.value.count + 12 })
    }
    guard !trees.all.isEmpty else { return }
    let runBytes = trees.all.flatMap(\.manifest.runs).reduce(0) { $0 + $1.byteCount }
    #expect(try integer("SELECT sum(length(data) - 4) FROM blocks WHERE run > 0") == runBytes)
  }

  private func checkRows(snapshot: Int?, equal expected: Entries) throws {
    func rows(_ selection: RowsRequest.Selection) throws -> [[[UInt8]]] {
      try opened!.reader.rows(RowsRequest(selection, snapshot: snapshot)).rows.map {
        [[1] + Array(buffer: $0.key ?? ByteBuffer()), Array(buffer: $0.value)]
      }
    }
    func row(_ key: [UInt8]) -> [[UInt8]]? {
      expected[key].map { [key, $0.withUnsafeBytes { Array(GroupStore.row(in: $0)) }] }
    }
    let rest = Array(randomKey().dropFirst())
    #expect(try rows(.key(ByteBuffer(bytes: rest))) == [[1] + rest].compactMap(row))
    let page = try rows(.page(after: ByteBuffer(bytes: rest), rowsMax: 30, bytesMax: .max))
    let keys = Self.keys(of: expected, from: [1] + rest + [0], to: [2])
    #expect(page == keys.prefix(30).compactMap(row))
  }

  private static func keys(of entries: Entries, from start: [UInt8], to end: [UInt8]) -> [[UInt8]] {
    func precedes(_ left: [UInt8], _ right: [UInt8]) -> Bool {
      left.withUnsafeBytes { right.withUnsafeBytes($0.precedes) }
    }
    return entries.keys.filter { !precedes($0, start) && precedes($0, end) }.sorted(by: precedes)
  }

  private func draw(_ count: Int) -> Int { Int.random(in: 0..<count, using: &random) }

  /// Keys are prefixes of each other, end in zeros, or differ only after their first nine bytes.
  private func randomKey() -> [UInt8] {
    let shared = [UInt8](repeating: 2, count: draw(4) == 0 ? 8 : 0)
    let rest = (0..<random.element(of: [0, 1, 2, 3, 3, 4, 4, 4])).map { _ -> UInt8 in
      random.element(of: [0, 1, 2, 255])
    }
    return random.element(of: Self.keyspaces) + shared + rest
  }

  /// Starts with a row, like the value of a group. A few values belong in the table `large`, or exceed a page.
  private func randomValue() -> [UInt8] {
    let padding = draw(60) == 0 ? random.element(of: [1500, 5000]) : draw(30)
    return draw(10) == 0
      ? [] : [2, UInt8(draw(256)), UInt8(draw(256))] + Array(repeating: 5, count: padding)
  }
}
