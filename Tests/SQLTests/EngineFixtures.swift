// Runs statements and filters over streams in memory.
import NIOCore
import Samples
import Wire

@testable import SQL
@testable import SQLCore

/// Returns frames of up to three records. The record at offset n has the time 1000 * (n / 3).
func makeChunks(_ samples: [Sample], recordsPerFrame: Int = 3) -> [FrameChunk] {
  stride(from: 0, to: samples.count, by: recordsPerFrame).map { start in
    var builder = FrameBuilder(extras: .none, valuesBytesHint: 100)
    for sample in samples[start...].prefix(recordsPerFrame) { sample.add(to: &builder) }
    let frame = builder.finish(annex: nil).seal(
      shard: ShardID(1), baseOffset: Offset(UInt64(start)), epoch: Epoch(1),
      timestamp: Timestamp(milliseconds: Int64(1000 * (start / 3))))
    return FrameChunk([frame])
  }
}

/// Serves streams of one shard, and applies the bounds of a scan as tightly as a server may.
final class MemoryHost: StatementHost {
  private let streams: [String: [Sample]]
  private var remaining: [Int: [ScanBatch]] = [:]
  private(set) var scans: [TableScan] = []
  private(set) var opened: [String] = []
  private(set) var names: [String] = []
  private(set) var output = ""
  private(set) var warnings: [String] = []
  var heldBytesMax = 1 << 20

  init(_ streams: [String: [Sample]]) { self.streams = streams }
  convenience init(json streams: [String: [String]]) {
    self.init(streams.mapValues { $0.map { Sample($0) } })
  }

  var openScanCount: Int { remaining.count }

  /// Returns the rows, separated by spaces.
  func query(
    _ text: String, _ format: SQLStatement.RowFormat = .array, parameters: String? = nil,
    rowsMax: Int? = nil, timeLimit: Duration = .seconds(600)
  ) throws(SQLError) -> String {
    (scans, opened, names, output) = ([], [], [], "")
    let statement = SQLStatement(
      text: text, parameters: parameters.map { Array($0.utf8) }, format: format, rowsMax: rowsMax)
    let execution = try StatementRun(statement, host: self, timeLimit: timeLimit)
    execution.heldBytesMax = heldBytesMax
    warnings = try execution.run().warnings
    return output.split(separator: "\n").joined(separator: " ")
  }

  func error(_ text: String, parameters: String? = nil) -> SQLError? {
    do {
      _ = try query(text, parameters: parameters)
      return nil
    } catch {
      return error
    }
  }

  func open(stream: String) throws(SQLError) -> DeclaredTable {
    opened.append(stream)
    guard streams[stream] != nil else { throw SQLError(.unknownStream, "No stream \(stream).") }
    return DeclaredTable(name: stream, columns: [])
  }

  func next(_ scan: TableScan) -> ScanBatch? {
    if !scans.contains(where: { $0.id == scan.id }) {
      scans.append(scan)
      let samples = streams[scan.stream] ?? []
      let chunks = makeChunks(samples)
      remaining[scan.id] = samples.indices.reversed().filter {
        scan.offsets.contains(Int64($0)) && scan.shards.contains(0)
          && scan.timesMilliseconds.contains(Int64(1000 * ($0 / 3)))
          && (scan.key == nil || scan.key == samples[$0].key)
      }.map {
        ScanBatch(
          shard: 0, chunk: chunks[$0 / 3], range: Offset(UInt64($0))..<Offset(UInt64($0 + 1)))
      }
    }
    if let batch = remaining[scan.id]?.popLast() { return batch }
    close(scan)
    return nil
  }

  func close(_ scan: TableScan) {
    precondition(remaining.removeValue(forKey: scan.id) != nil, "the scan has already ended")
  }

  func columns(_ names: [String]) { self.names = names }
  func earlyWarnings(_ warnings: [String]) {}
  func rows(_ encoded: ByteBuffer, count: Int) { output += String(buffer: encoded) }
}

extension CompiledFilter {
  convenience init(pinned: String? = nil, where condition: String? = nil, select: String? = nil)
    throws
  {
    try self.init(FilterSpec(pinned: pinned, condition: condition, projection: select)!)
  }

  func evaluate(
    _ records: [String], from start: UInt64 = 0, timeLimit: Duration = .seconds(600),
    outputBytesMax: Int = 1 << 20
  ) throws -> FilterResult {
    let chunk = makeChunks(records.map { Sample($0) }, recordsPerFrame: records.count)[0]
    return try evaluate(
      chunk, range: Offset(start)..<chunk.end, shard: 2, timeLimit: timeLimit,
      outputBytesMax: outputBytesMax)
  }
}

extension FilterResult {
  var offsets: [UInt64] { matches.map(\.offset.rawValue) }
  var failedOffsets: [UInt64] { failures.map(\.offset.rawValue) }
  var values: [String] { matches.compactMap { $0.value.map { String(buffer: $0) } } }
}
