// Validates newline-delimited JSON and locates its values in one pass.
import NIOCore

/// The limits for a newline-delimited body.
public struct NDJSONLimits: Sendable {
  public var recordsMax: Int
  /// The maximum size of one value, without surrounding whitespace.
  public var recordBytesMax: Int
  public init(recordsMax: Int, recordBytesMax: Int) {
    self.recordsMax = recordsMax
    self.recordBytesMax = recordBytesMax
  }
}

/// An error in a newline-delimited body. Line numbers start at 1 and include blank lines.
public enum NDJSONFault: Error, Equatable, Sendable {
  /// The error's position is relative to the start of the line.
  case line(Int, JSONFault)
  case recordTooLarge(line: Int, bytes: Int, bytesMax: Int)
  case tooManyRecords(recordsMax: Int)
}

/// The locations of the values in a validated body.
public struct NDJSONLines: Sendable {
  public fileprivate(set) var lengths: [UInt32] = []
  /// Whether each value is followed by exactly one LF (optional after the last), so that the body can be copied as is.
  public fileprivate(set) var isVerbatim = true
  /// Whether a value contains CR between its tokens and must be flattened.
  public fileprivate(set) var hasCarriageReturns = false
  /// The start of each value. Empty while `isVerbatim` is true.
  fileprivate var starts: [UInt32] = []

  public var count: Int { lengths.count }

  /// Calls `body` with the byte range of each value, in order.
  @inline(__always)
  public func forEachRange<E>(_ body: (Range<Int>) throws(E) -> Void) throws(E) {
    var next = 0
    for index in lengths.indices {
      let start = isVerbatim ? next : Int(starts[index])
      let end = start + Int(lengths[index])
      next = end + 1
      try body(start..<end)
    }
  }

  fileprivate mutating func computeStarts() {
    guard isVerbatim else { return }
    starts.reserveCapacity(lengths.capacity)
    forEachRange { starts.append(UInt32($0.lowerBound)) }
    isVerbatim = false
  }
}

extension JSONScanner {
  /// Checks that each line is one JSON value with optional surrounding whitespace, and skips blank lines. A line ends
  /// with LF, CRLF or the end of the input.
  public static func lines(
    _ bytes: UnsafeRawBufferPointer, limits: NDJSONLimits
  ) throws(NDJSONFault) -> NDJSONLines {
    precondition(bytes.count <= UInt32.max, "bodies are below 4 GiB")
    var result = NDJSONLines()
    // Assume 128 bytes per record, so that the array rarely grows.
    result.lengths.reserveCapacity(min(limits.recordsMax, bytes.count / 128 + 4))
    let scan = JSONScan(bytes)
    var hasReturns = false
    var line = 1
    var lineStart = 0
    while lineStart < scan.end {
      var ignored = false
      let start = scan.skipSpace(lineStart, breakable: false, &ignored)
      if start == scan.end || scan.isLineFeed(start) {
        result.computeStarts()
        lineStart = start + 1
        line += 1
        continue
      }
      let end = scan.value(start, breakable: false, &hasReturns)
      guard end >= 0 else { throw .line(line, JSONScan.fault(end, from: lineStart)) }
      let lineEnd = scan.skipSpace(end, breakable: false, &ignored)
      guard lineEnd == scan.end || scan.isLineFeed(lineEnd) else {
        throw .line(line, JSONScan.trailing(lineEnd, from: lineStart))
      }
      guard end - start <= limits.recordBytesMax else {
        throw .recordTooLarge(line: line, bytes: end - start, bytesMax: limits.recordBytesMax)
      }
      guard result.lengths.count < limits.recordsMax else {
        throw .tooManyRecords(recordsMax: limits.recordsMax)
      }
      if start != lineStart || end != lineEnd { result.computeStarts() }
      if !result.isVerbatim { result.starts.append(UInt32(start)) }
      result.lengths.append(UInt32(end - start))
      lineStart = lineEnd + 1
      line += 1
    }
    if hasReturns {
      result.computeStarts()
      result.hasCarriageReturns = true
    }
    return result
  }
}
