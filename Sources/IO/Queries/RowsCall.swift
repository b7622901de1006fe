// Encodes reads of a view's rows for the node that runs the view, and their results.
import NIOCore
import Wire

struct RowsCall {
  enum Action {
    case read(RowsRequest, isFresh: Bool)
    case release(snapshot: Int)
  }

  var view: String
  var incarnation: UInt64
  var action: Action

  private enum Tag: UInt8 { case key = 1, page, release }
  private enum ResultTag: UInt8 {
    case notFound = 2, stopped, unavailable, interrupted, rows, rowsOfShards
  }

  var encoded: ByteBuffer {
    var buffer = ByteBuffer(integer: incarnation)
    buffer.write(optional: ByteBuffer(string: view))
    switch action {
    case .release(let snapshot): buffer.writeMultipleIntegers(Tag.release.rawValue, snapshot)
    case .read(let request, let isFresh):
      switch request.selection {
      case .key(let key):
        buffer.writeMultipleIntegers(Tag.key.rawValue, 0, 0)
        buffer.write(optional: key)
      case .page(let after, let rowsMax, let bytesMax):
        buffer.writeMultipleIntegers(Tag.page.rawValue, rowsMax, bytesMax)
        buffer.write(optional: after)
      }
      buffer.writeInteger(UInt8(isFresh ? 1 : 0))
      if let snapshot = request.snapshot { buffer.writeInteger(snapshot) }
      // The message ends with a constant byte.
      buffer.writeInteger(UInt8(1))
    }
    return buffer
  }

  func encode(_ result: Result<ViewRows, RowsFailure>) -> ByteBuffer {
    var buffer = ByteBuffer()
    switch result {
    case .failure(let failure):
      let tag: ResultTag =
        switch failure {
        case .notFound: .notFound
        case .stopped: .stopped
        case .unavailable: .unavailable
        case .interrupted: .interrupted
        }
      buffer.writeInteger(tag.rawValue)
      buffer.writeString(failure.message)
    case .success(let page):
      let tag: ResultTag = page.offsets.count > 1 ? .rowsOfShards : .rows
      buffer.writeInteger(tag.rawValue)
      // A running view sends its count instead of its state, because every release reads an unknown state as running.
      let state = page.state == .running ? String(page.rejectedRecords) : page.state.rawValue
      buffer.write(optional: ByteBuffer(string: state))
      if tag == .rowsOfShards { buffer.writeInteger(UInt16(page.offsets.count)) }
      for offset in page.offsets { buffer.writeInteger(offset.rawValue) }
      buffer.writeInteger(UInt8(page.hasMore ? 1 : 0))
      for row in page.rows {
        buffer.write(optional: row.key)
        buffer.write(optional: row.value)
      }
    }
    return buffer
  }

  static func decodeResult(_ response: ByteBuffer) -> Result<ViewRows, RowsFailure> {
    var buffer = response
    let unreadable = RowsFailure.unavailable("The node that runs the view is not ready.")
    let tag = buffer.readInteger().flatMap(ResultTag.init)
    switch tag {
    case nil: return .failure(unreadable)
    case .notFound: return .failure(.notFound)
    case .stopped: return .failure(.stopped(String(buffer: buffer)))
    case .unavailable: return .failure(.unavailable(String(buffer: buffer)))
    case .interrupted: return .failure(.interrupted(String(buffer: buffer)))
    case .rows, .rowsOfShards:
      let state = (buffer.readOptional() ?? nil).map { String(buffer: $0) } ?? ""
      let count = tag == .rowsOfShards ? Int(buffer.readInteger(as: UInt16.self) ?? 0) : 1
      let offsets = (0..<count).compactMap { _ in
        buffer.readInteger(as: UInt64.self).map(Offset.init)
      }
      guard count > 0, offsets.count == count, let hasMore: UInt8 = buffer.readInteger() else {
        return .failure(unreadable)
      }
      var page = ViewRows(
        rows: [], hasMore: hasMore == 1, offsets: offsets,
        state: .init(rawValue: state) ?? .running, rejectedRecords: Int(state) ?? 0)
      while buffer.readableBytes > 0 {
        guard let key = buffer.readOptional(), case let value?? = buffer.readOptional() else {
          return .failure(unreadable)
        }
        page.rows.append(OutputRecord(key: key, value: value))
      }
      return .success(page)
    }
  }
}

extension RowsCall {
  init?(_ message: ByteBuffer) {
    var buffer = message
    guard let incarnation: UInt64 = buffer.readInteger(), case let name?? = buffer.readOptional(),
      let tag = buffer.readInteger().flatMap(Tag.init), let first: Int = buffer.readInteger()
    else { return nil }
    self.init(
      view: String(buffer: name), incarnation: incarnation, action: .release(snapshot: first))
    guard tag != .release else { return }
    guard let bytesMax: Int = buffer.readInteger(), let key = buffer.readOptional(),
      let isFresh: UInt8 = buffer.readInteger()
    else { return nil }
    let selection: RowsRequest.Selection =
      tag == .key
      ? .key(key ?? ByteBuffer()) : .page(after: key, rowsMax: first, bytesMax: bytesMax)
    action = .read(RowsRequest(selection, snapshot: buffer.readInteger()), isFresh: isFresh == 1)
  }
}

extension ByteBuffer {
  /// Writes the length, which is -1 for nil, and then the bytes.
  fileprivate mutating func write(optional bytes: ByteBuffer?) {
    writeInteger(Int32(bytes?.readableBytes ?? -1))
    if let bytes { writeImmutableBuffer(bytes) }
  }

  /// The outer optional is nil if the buffer is truncated.
  fileprivate mutating func readOptional() -> ByteBuffer?? {
    guard let length: Int32 = readInteger() else { return nil }
    return length < 0 ? .some(nil) : readSlice(length: Int(length)).map { .some($0) }
  }
}
