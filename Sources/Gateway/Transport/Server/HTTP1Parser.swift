// A strict HTTP/1.x request parser, as a state machine without I/O.
import Glibc

/// How the end of a request body is indicated.
package enum HTTP1Framing: Sendable, Equatable {
  case none
  case length(Int)
  case chunked
}

/// A request head, with the framing and connection options that it specifies.
package struct HTTP1Head: Sendable {
  package var request: RequestHead
  package var framing: HTTP1Framing
  package var keepsAlive: Bool
  package var expectsContinue: Bool
  var isHTTP10: Bool
  /// Whether the handler reads the body while it arrives. Such a body has no length limit.
  var hasOpenBody = false
}

package enum HTTP1Event: Sendable {
  /// The parser needs more input.
  case needsMore
  case head(HTTP1Head)
  /// A chunk of the body, as a range of the input.
  case body(Range<Int>)
  /// The request is complete, and the next byte begins a new one.
  case end
  /// The input is invalid and the rest of it cannot be trusted. Every later call returns the same event.
  case failed(TransportProblem)
}

/// Parses requests line by line according to RFC 9112. It rejects anything that two implementations might interpret
/// differently, which prevents request smuggling.
///
/// The events do not depend on how the input is split. The parser buffers nothing, so the caller must pass unconsumed
/// bytes again, followed by any new input.
/// - SeeAlso: docs/design/server.md#the-http11-parser
package struct HTTP1Parser: Sendable {
  enum State: Sendable {
    case requestLine
    case fields
    case headDone
    case body(remaining: Int)
    case chunkSize
    case chunkData(remaining: Int)
    case chunkEnd
    case trailers
    case failed(TransportProblem)
  }

  let limits: TransportLimits
  let isTLS: Bool
  /// Decides whether a request's body is read while it arrives, and therefore has no length limit.
  var takesOpenBody: @Sendable (RequestHead) -> Bool = { _ in false }
  var hasOpenBody = false
  /// The request whose announced body was too large. The parser has then failed without returning its head.
  private(set) var oversizedRequest: RequestHead?
  var state = State.requestLine
  /// The number of bytes after the current position that are known to contain no LF.
  private var scanned = 0
  /// The size of the head or the trailers so far.
  private var headBytes = 0
  private var hasSkippedEmptyLine = false
  var builder = HTTP1HeadBuilder()
  var bodyBytes = 0
  var extensionBytes = 0

  package init(limits: TransportLimits, isTLS: Bool) {
    self.limits = limits
    self.isTLS = isTLS
  }

  /// Whether a request has begun and is not complete.
  package var isMidRequest: Bool {
    if case .requestLine = state { return false }
    return true
  }

  /// Returns the next event, and advances `position` past the bytes that were consumed.
  package mutating func next(in bytes: UnsafeRawBufferPointer, at position: inout Int) -> HTTP1Event
  {
    while true {
      switch state {
      case .requestLine, .fields:
        if let event = headLine(bytes, &position) { return event }
      case .headDone:
        return end()
      case .body(let remaining):
        let count = min(remaining, bytes.count - position)
        if count == 0 { return .needsMore }
        let range = position..<(position + count)
        position += count
        state = remaining == count ? .headDone : .body(remaining: remaining - count)
        return .body(range)
      case .chunkData(let remaining):
        let count = min(remaining, bytes.count - position)
        if count == 0 { return .needsMore }
        let range = position..<(position + count)
        position += count
        state = remaining == count ? .chunkEnd : .chunkData(remaining: remaining - count)
        return .body(range)
      case .chunkSize, .chunkEnd, .trailers:
        if let event = chunkLine(bytes, &position) { return event }
      case .failed(let problem):
        return .failed(problem)
      }
    }
  }

  private mutating func end() -> HTTP1Event {
    state = .requestLine
    headBytes = 0
    bodyBytes = 0
    extensionBytes = 0
    hasSkippedEmptyLine = false
    return .end
  }

  mutating func fail(_ problem: TransportProblem) -> HTTP1Event {
    state = .failed(problem)
    builder = HTTP1HeadBuilder()
    return .failed(problem)
  }

  mutating func fail(_ how: Malformation) -> HTTP1Event { fail(.malformed(how)) }

  // MARK: Lines

  enum Line {
    case incomplete
    case tooLong
    case bareLF
    /// A complete line, without its CRLF.
    case line(UnsafeRawBufferPointer)
  }

  /// Reads the line at `position` if it is complete. `bytesMax` includes the CRLF.
  mutating func line(
    _ bytes: UnsafeRawBufferPointer, _ position: inout Int, bytesMax: Int
  ) -> Line {
    let from = position + scanned
    let count = bytes.count - from
    guard count > 0, let base = bytes.baseAddress,
      let found = memchr(base + from, 10, count)
    else {
      scanned += max(count, 0)
      return scanned > bytesMax ? .tooLong : .incomplete
    }
    let lf = UnsafeRawPointer(found) - base
    let length = lf + 1 - position
    if length > bytesMax { return .tooLong }
    guard length >= 2, bytes[lf - 1] == 13 else { return .bareLF }
    let line = UnsafeRawBufferPointer(start: base + position, count: length - 2)
    position = lf + 1
    scanned = 0
    return .line(line)
  }

  /// Reads a header or trailer line, which must fit into the remainder of `headBytesMax`.
  mutating func fieldLine(_ bytes: UnsafeRawBufferPointer, _ position: inout Int) -> Line {
    let line = line(bytes, &position, bytesMax: limits.headBytesMax - headBytes)
    if case .line(let text) = line { headBytes += text.count + 2 }
    return line
  }

  mutating func beginTrailers() {
    headBytes = 0
    builder = HTTP1HeadBuilder()
    state = .trailers
  }

  // MARK: Request head

  private mutating func headLine(
    _ bytes: UnsafeRawBufferPointer, _ position: inout Int
  ) -> HTTP1Event? {
    if case .requestLine = state {
      switch line(bytes, &position, bytesMax: limits.requestLineBytesMax) {
      case .incomplete: return .needsMore
      case .tooLong: return fail(.requestLineTooLong(bytesMax: limits.requestLineBytesMax))
      case .bareLF: return fail(.bareLF)
      case .line(let text):
        if text.isEmpty {
          // RFC 9112 §2.2 allows one empty line before a request, which some old clients send.
          if hasSkippedEmptyLine { return fail(.emptyLines) }
          hasSkippedEmptyLine = true
          return nil
        }
        headBytes = text.count + 2
        do throws(TransportProblem) {
          try builder.requestLine(text)
        } catch {
          return fail(error)
        }
        state = .fields
        return nil
      }
    }
    switch fieldLine(bytes, &position) {
    case .incomplete: return .needsMore
    case .tooLong: return fail(.headersTooLarge(bytesMax: limits.headBytesMax))
    case .bareLF: return fail(.bareLF)
    case .line(let text):
      do throws(TransportProblem) {
        if text.isEmpty { return .head(try headComplete()) }
        if builder.fields.count == limits.headFieldsMax {
          throw .tooManyHeaders(countMax: limits.headFieldsMax)
        }
        try builder.field(text)
      } catch {
        return fail(error)
      }
      return nil
    }
  }

  private mutating func headComplete() throws(TransportProblem) -> HTTP1Head {
    var head = try builder.finished(isTLS: isTLS)
    builder = HTTP1HeadBuilder()
    head.hasOpenBody = head.framing != .none && takesOpenBody(head.request)
    try beginBody(of: head)
    return head
  }

  private mutating func beginBody(of head: borrowing HTTP1Head) throws(TransportProblem) {
    hasOpenBody = head.hasOpenBody
    switch head.framing {
    case .none:
      state = .headDone
    case .length(let length):
      if length > limits.bodyBytesMax, !hasOpenBody {
        oversizedRequest = head.request
        throw .bodyTooLarge(bytesMax: limits.bodyBytesMax)
      }
      state = .body(remaining: length)
    case .chunked:
      state = .chunkSize
    }
  }

  // MARK: Header cache

  /// Returns the same events as `next(in:at:)`, but skips parsing for cached heads. Parsers that share a cache must
  /// have the same configuration.
  mutating func next(
    in bytes: UnsafeRawBufferPointer, at position: inout Int, known: HeaderCache<HTTP1Head>
  ) -> HTTP1Event {
    let key = known.key
    guard case .requestLine = state, scanned == 0, let end = build(key, bytes, from: position)
    else { return next(in: bytes, at: &position) }
    switch known.find() {
    case .new: return next(in: bytes, at: &position)
    case .repeated:
      let event = next(in: bytes, at: &position)
      if case .head(let head) = event, position == end, head.framing == .length(key.bodyBytes) {
        known.keep(head)
      }
      return event
    case .known(var head):
      position = end
      head.framing = .length(key.bodyBytes)
      do throws(TransportProblem) { try beginBody(of: head) } catch { return fail(error) }
      return .head(head)
    }
  }

  /// Builds the key of what looks like a complete POST, PUT or PATCH head with a `content-length`, and returns its end.
  /// Validates only what it removes from the key.
  private func build(
    _ key: HeaderCacheKey, _ bytes: UnsafeRawBufferPointer, from start: Int
  ) -> Int? {
    guard start < bytes.count, bytes[start] == UInt8(ascii: "P") else { return nil }
    let head = UnsafeRawBufferPointer(
      rebasing: bytes[start...].prefix(min(HeaderCacheKey.bytesMax, limits.headBytesMax)))
    let base = head.baseAddress!
    key.begin(head)
    var line = 0
    while let found = memchr(base + line, 10, head.count - line) {
      let end = UnsafeRawPointer(found) - base + 1
      if end - line <= 2 {
        key.finish(at: end)
        return key.bodyBytes > 0 ? start + end : nil
      }
      let text = UnsafeRawBufferPointer(rebasing: head[line..<(end - 2)])
      if text.count > 16, text[14] == UInt8(ascii: ":"), text[15] == 32,
        FieldText.matches(.init(rebasing: text[..<14]), "content-length")
      {
        guard key.removeLength(at: (line + 16)..<(end - 2)) else { return nil }
      } else if line > 0, HeaderCacheKey.isPerRequest(text) {
        guard let colon = text.firstIndex(of: UInt8(ascii: ":")), colon + 2 < text.count,
          text[colon + 1] == 32, key.removeValue(at: (line + colon + 2)..<(end - 2))
        else { return nil }
      }
      line = end
    }
    return nil
  }
}

// MARK: - Chunks
//
// Parses chunked bodies: sizes, extensions and trailers (RFC 9112 §7.1).

extension HTTP1Parser {
  /// The limit for a chunk's size line, which needs only eight hexadecimal digits and a short extension.
  private static var chunkLineBytesMax: Int { 512 }
  /// The limit for all chunk extensions of one body. They carry no data and can be abused (compare CVE-2023-39326).
  private static var extensionBytesMax: Int { 16 << 10 }

  mutating func chunkLine(
    _ bytes: UnsafeRawBufferPointer, _ position: inout Int
  ) -> HTTP1Event? {
    switch state {
    case .chunkSize:
      switch line(bytes, &position, bytesMax: Self.chunkLineBytesMax) {
      case .incomplete: return .needsMore
      case .tooLong: return fail(.chunkExtension)
      case .bareLF: return fail(.bareLF)
      case .line(let text): return chunkSize(text)
      }
    case .chunkEnd:
      guard bytes.count - position >= 1 else { return .needsMore }
      guard bytes[position] == 13 else { return fail(.chunkEnd) }
      guard bytes.count - position >= 2 else { return .needsMore }
      guard bytes[position + 1] == 10 else { return fail(.chunkEnd) }
      position += 2
      state = .chunkSize
      return nil
    default:
      switch fieldLine(bytes, &position) {
      case .incomplete: return .needsMore
      case .tooLong: return fail(.headersTooLarge(bytesMax: limits.headBytesMax))
      case .bareLF: return fail(.bareLF)
      case .line(let text): return trailer(text)
      }
    }
  }

  private mutating func chunkSize(_ text: UnsafeRawBufferPointer) -> HTTP1Event? {
    var size = 0
    var digits = 0
    while digits < text.count, let digit = Self.hexDigit(text[digits]) {
      size = size << 4 | digit
      digits += 1
      if digits > 8 { return fail(.chunkSize) }
    }
    if digits == 0 { return fail(.chunkSize) }
    if digits < text.count {
      guard text[digits] == UInt8(ascii: ";") else { return fail(.chunkSize) }
      let rest = UnsafeRawBufferPointer(rebasing: text[digits...])
      extensionBytes += rest.count
      if !FieldText.isValue(rest).isValid || extensionBytes > Self.extensionBytesMax {
        return fail(.chunkExtension)
      }
    }
    if size == 0 {
      beginTrailers()
      return nil
    }
    bodyBytes += size
    if bodyBytes > limits.bodyBytesMax, !hasOpenBody {
      return fail(.bodyTooLarge(bytesMax: limits.bodyBytesMax))
    }
    state = .chunkData(remaining: size)
    return nil
  }

  /// Validates a trailer like a header and then discards it, because the server uses no trailers.
  private mutating func trailer(_ text: UnsafeRawBufferPointer) -> HTTP1Event? {
    if text.isEmpty {
      state = .headDone
      builder = HTTP1HeadBuilder()
      return nil
    }
    if builder.fields.count == limits.headFieldsMax {
      return fail(.tooManyHeaders(countMax: limits.headFieldsMax))
    }
    do throws(TransportProblem) {
      try builder.trailer(text)
    } catch {
      return fail(error)
    }
    return nil
  }

  private static func hexDigit(_ byte: UInt8) -> Int? {
    switch byte {
    case 48...57: Int(byte) - 48
    case 65...70: Int(byte) - 55
    case 97...102: Int(byte) - 87
    default: nil
    }
  }
}
