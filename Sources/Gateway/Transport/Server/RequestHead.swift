// A request's method, target and headers.
import Synchronization

/// Request or response headers in their original order, with lowercase names.
package struct Headers: Sendable {
  package var fields: [(name: String, value: String)]
  package init(_ fields: [(name: String, value: String)] = []) { self.fields = fields }

  /// The first value of `name`, which must be in lower case.
  package subscript(name: String) -> String? {
    // Compare the lengths first, because comparing unequal strings calls into the Swift runtime.
    let length = name.utf8.count
    return fields.first { $0.name.utf8.count == length && $0.name == name }?.value
  }
  package func all(_ name: String) -> [String] { fields.filter { $0.name == name }.map(\.value) }
}

package struct RequestHead: Sendable {
  private struct Parts {
    var method: String
    var path: String
    var query: String?
    var headers: Headers
    var authority: String
    var isTLS: Bool
    var clientName: String?
    var isHTTP2: Bool
  }
  /// A head is copied many times and rarely changed. With a box, a copy retains one reference instead of six.
  private final class Box: Sendable {
    let parts: Parts
    let isHEAD: Bool
    let requestID: String?
    // `AtomicLazyReference` would be slower, because it looks up its type metadata on each call.
    let reading: Mutex<(any AnyObject & Sendable)?>

    init(_ parts: consuming Parts, info: (any AnyObject & Sendable)? = nil) {
      reading = Mutex(info)
      isHEAD = parts.method == "HEAD"
      requestID = parts.headers[RequestID.name].flatMap { RequestID.isValid($0) ? $0 : nil }
      self.parts = parts
    }
  }
  private var box: Box
  /// This request's `content-length` if the box is shared with an earlier request (see `HeaderCache`), otherwise 0.
  private var bodyBytes = 0
  private var parts: Parts {
    get {
      var parts = box.parts
      parts.headers = headers
      return parts
    }
    set { (box, bodyBytes) = (Box(newValue), 0) }
  }

  /// Returns the head of a request that differs from this one only in its body length.
  func with(bodyBytes: Int) -> RequestHead {
    var head = self
    head.bodyBytes = bodyBytes
    return head
  }

  /// Returns the head of a request that differs from this one in the values of the headers at `indexes`. It shares the
  /// cached information, which must not depend on those values.
  func replacing(_ indexes: [Int], with values: [UnsafeRawBufferPointer]) -> RequestHead {
    var parts = box.parts
    for (index, value) in zip(indexes, values) {
      parts.headers.fields[index].value = String(decoding: value, as: UTF8.self)
    }
    var head = self
    head.box = Box(parts, info: box.reading.withLock { $0 })
    return head
  }

  /// Cheaper than `headers`, but `content-length` may be that of an earlier request.
  package var sharedHeaders: Headers { box.parts.headers }
  package var isHEAD: Bool { box.isHEAD }
  /// The client's `Request-Id` header, if it is valid.
  var requestID: String? { box.requestID }

  /// What the handler has derived from this head. Requests with the same `HeaderCacheKey` share it.
  package var cachedInfo: (any AnyObject & Sendable)? {
    get { box.reading.withLock { $0 } }
    nonmutating set { box.reading.withLock { $0 = newValue } }
  }

  /// The method exactly as the client sent it, such as "GET".
  package var method: String {
    get { box.parts.method }
    set { parts.method = newValue }
  }
  /// The percent-encoded path, without the query.
  package var path: String {
    get { box.parts.path }
    set { parts.path = newValue }
  }
  /// The percent-encoded query without the "?", or nil if there is none.
  package var query: String? {
    get { box.parts.query }
    set { parts.query = newValue }
  }
  package var headers: Headers {
    get {
      var headers = box.parts.headers
      if bodyBytes > 0,
        let index = headers.fields.firstIndex(where: { $0.name == "content-length" })
      {
        headers.fields[index].value = String(bodyBytes)
      }
      return headers
    }
    set { parts.headers = newValue }
  }
  /// The value of `Host` or `:authority`.
  package var authority: String {
    get { box.parts.authority }
    set { parts.authority = newValue }
  }
  package var isTLS: Bool {
    get { box.parts.isTLS }
    set { parts.isTLS = newValue }
  }
  /// The common name in the client's TLS certificate, if one was required.
  package var clientName: String? {
    get { box.parts.clientName }
    set { parts.clientName = newValue }
  }
  package var isHTTP2: Bool {
    get { box.parts.isHTTP2 }
    set { parts.isHTTP2 = newValue }
  }

  package init(
    method: String, path: String, query: String? = nil, headers: Headers = Headers(),
    authority: String = "", isTLS: Bool = false, isHTTP2: Bool = false
  ) {
    box = Box(
      Parts(
        method: method, path: path, query: query, headers: headers, authority: authority,
        isTLS: isTLS, isHTTP2: isHTTP2))
  }
}
