// Builds and validates an HTTP/2 request head from its fields. nghttp2 has already checked the framing.

struct HTTP2Head {
  /// Incomplete if `problem` is set.
  var request: RequestHead
  var contentLength: Int?
  var expectsContinue: Bool
  var problem: TransportProblem?
}

/// Reads one head at a time. The fields of a short head are buffered unparsed, because the head may be cached.
struct HTTP2HeadReader: ~Copyable {
  /// Names and values, each preceded by its length as a `UInt16`.
  private let buffered = UnsafeMutableRawBufferPointer.allocate(
    byteCount: HeaderCacheKey.bytesMax, alignment: 1)
  private var count = 0
  /// The size of the fields according to RFC 9113 §6.5.2, which exceeds their size in `buffered`.
  private var fieldBytes = 0
  /// The locations in `buffered` of the values that are not part of the cache key.
  private var variables: [(range: Range<Int>, isLength: Bool)] = []
  /// Whether fields are parsed into `builder` as they arrive, instead of being buffered.
  private var isParsing = false
  private var builder = HTTP2HeadBuilder()
  private let limits: TransportLimits

  init(limits: TransportLimits) { self.limits = limits }

  deinit { buffered.deallocate() }

  mutating func begin() {
    (count, fieldBytes, isParsing) = (0, 0, false)
    variables.removeAll(keepingCapacity: true)
  }

  mutating func add(_ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer) {
    fieldBytes += name.count + value.count + 32
    guard fieldBytes <= buffered.count, !isParsing else {
      parseBuffered()
      return builder.add(name, value, limits: limits)
    }
    buffer(name)
    buffer(value)
    let isLength = FieldText.isWord(name, "content-length")
    if isLength || HeaderCacheKey.isPerRequest(name) {
      variables.append(((count - value.count)..<count, isLength))
    }
  }

  mutating func reject(_ problem: TransportProblem) {
    parseBuffered()
    builder.reject(problem)
  }

  mutating func finish(isTLS: Bool, known: HeaderCache<HTTP2Head>) -> HTTP2Head {
    let key = known.key
    guard !isParsing, fieldBytes <= limits.headBytesMax, build(key) else {
      return read(isTLS: isTLS)
    }
    switch known.find() {
    case .new: return read(isTLS: isTLS)
    case .repeated:
      let head = read(isTLS: isTLS)
      if head.problem == nil, head.contentLength ?? 0 == key.bodyBytes { known.keep(head) }
      return head
    case .known(var head):
      if key.bodyBytes > 0 { head.contentLength = key.bodyBytes }
      return head
    }
  }

  /// Returns false if the head cannot be cached.
  private func build(_ key: HeaderCacheKey) -> Bool {
    key.begin(UnsafeRawBufferPointer(rebasing: buffered[..<count]))
    for (range, isLength) in variables {
      let isRemoved =
        isLength
        ? key.removeLength(at: range, prefixBytes: 2) : key.removeValue(at: range, prefixBytes: 2)
      guard isRemoved else { return false }
    }
    key.finish(at: count)
    return true
  }

  @inline(__always)
  private mutating func buffer(_ text: UnsafeRawBufferPointer) {
    let end = buffered.baseAddress! + count
    end.storeBytes(of: UInt16(text.count), as: UInt16.self)
    if let start = text.baseAddress { (end + 2).copyMemory(from: start, byteCount: text.count) }
    count += 2 + text.count
  }

  private mutating func parseBuffered() {
    if isParsing { return }
    isParsing = true
    var remaining = UnsafeRawBufferPointer(rebasing: buffered[..<count])
    func next() -> UnsafeRawBufferPointer {
      let end = 2 + Int(remaining.loadUnaligned(as: UInt16.self))
      defer { remaining = UnsafeRawBufferPointer(rebasing: remaining[end...]) }
      return UnsafeRawBufferPointer(rebasing: remaining[2..<end])
    }
    builder = HTTP2HeadBuilder()
    while !remaining.isEmpty { builder.add(next(), next(), limits: limits) }
  }

  private mutating func read(isTLS: Bool) -> HTTP2Head {
    parseBuffered()
    defer { builder = HTTP2HeadBuilder() }
    return builder.finished(isTLS: isTLS)
  }
}

/// Validates and collects the fields of one head.
struct HTTP2HeadBuilder {
  private var method = ""
  private var path = ""
  private var query: String?
  private var scheme = ""
  private var authority: String?
  private var fields: [(name: String, value: String)] = []
  private var bytes = 0
  private var host: String?
  private var contentLength: Int?
  private var expectsContinue = false
  private var problem: TransportProblem?

  /// Adds a field. Once a limit is exceeded, `problem` is set and further fields are discarded.
  mutating func add(
    _ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer, limits: TransportLimits
  ) {
    // RFC 9113 §6.5.2: a field's size is its name, its value, and 32.
    bytes += name.count + value.count + 32
    if problem != nil { return }
    if bytes > limits.headBytesMax {
      return reject(.headersTooLarge(bytesMax: limits.headBytesMax))
    }
    let check = FieldText.isValue(value)
    guard check.isValid else { return reject(.malformed(.fieldValue)) }
    guard check.isASCII || FieldText.isUTF8(value) else {
      return undecodable(FieldText.name(name))
    }
    if name.first == UInt8(ascii: ":") {
      pseudoField(name, value, limits)
      return
    }
    if fields.count == limits.headFieldsMax {
      return reject(.tooManyHeaders(countMax: limits.headFieldsMax))
    }
    if fields.isEmpty { fields.reserveCapacity(8) }
    let nameText = FieldText.name(name)
    let valueText = FieldText.value(value)
    switch name.count {
    case 4 where nameText == "host":
      guard HTTP1HeadBuilder.isHost(value) else { return reject(.malformed(.hostInvalid)) }
      host = valueText
    case 6 where nameText == "expect":
      if FieldText.isWord(value, "100-continue") {
        expectsContinue = true
      } else {
        reject(.unknownExpectation)
      }
    case 14 where nameText == "content-length":
      // nghttp2 has checked that this is a single number, and will check that the body has this length.
      contentLength = Int(valueText)
    default: break
    }
    fields.append((nameText, valueText))
  }

  private mutating func undecodable(_ name: String) {
    do throws(TransportProblem) {
      if let kept = try FieldText.undecodable(name) { fields.append((name, kept)) }
    } catch {
      reject(error)
    }
  }

  mutating func reject(_ problem: TransportProblem) {
    if self.problem == nil { self.problem = problem }
  }

  private mutating func pseudoField(
    _ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer, _ limits: TransportLimits
  ) {
    switch name.count {
    case 5 where FieldText.isWord(UnsafeRawBufferPointer(rebasing: name[1...]), "path"):
      if value.count > limits.requestLineBytesMax {
        return reject(.requestLineTooLong(bytesMax: limits.requestLineBytesMax))
      }
      guard !value.isEmpty, value.allSatisfy({ FieldText.target.contains($0) }) else {
        return reject(.malformed(.target))
      }
      (path, query) = FieldText.split(target: value)
    case 7 where FieldText.isWord(UnsafeRawBufferPointer(rebasing: name[1...]), "method"):
      guard value.count <= 24, value.allSatisfy({ FieldText.token.contains($0) }) else {
        return reject(.malformed(.method))
      }
      method = String(decoding: value, as: UTF8.self)
    case 7: scheme = String(decoding: value, as: UTF8.self)
    default:
      guard HTTP1HeadBuilder.isHost(value) else { return reject(.malformed(.hostInvalid)) }
      authority = String(decoding: value, as: UTF8.self)
    }
  }

  mutating func finished(isTLS: Bool) -> HTTP2Head {
    if method == "CONNECT" { reject(.unsupportedMethod) }
    if path.utf8.first != UInt8(ascii: "/"), !(path == "*" && query == nil && method == "OPTIONS") {
      reject(.malformed(.target))
    }
    if let authority, let host, authority.lowercased() != host.lowercased() {
      reject(.malformed(.hostConflict))
    }
    if scheme != "http" && scheme != "https" { reject(.malformed(.http2Messaging)) }
    return HTTP2Head(
      request: RequestHead(
        method: method, path: path, query: query, headers: Headers(fields),
        authority: authority ?? host ?? "", isTLS: isTLS, isHTTP2: true),
      contentLength: contentLength, expectsContinue: expectsContinue, problem: problem)
  }
}
