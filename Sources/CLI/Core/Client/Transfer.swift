// Wraps a libcurl easy handle, which carries one request at a time and is reused.
import CCurl
import Glibc
import NIOCore
import Wire

/// libcurl holds an unretained pointer to this object for as long as the handle exists.
package final class Transfer {
  private static let connectTimeout = 10_000
  /// The limit for a response body that is not streamed.
  private static let bodyBytesMax = 64 << 20

  let easy: UnsafeMutableRawPointer
  private let defaultServer: ServerEndpoint
  /// The destination of the current request.
  private var server: ServerEndpoint
  private var receive: (([UInt8]) -> Bool)?
  private var then: ((Client.Outcome) -> Void)?
  private var headerList: UnsafeMutablePointer<curl_slist>?
  /// Keeps the request body alive while libcurl reads it.
  private var bodyStorage: Unmanaged<AnyObject>?
  private var response = Response(status: 0)
  /// Whether `receive` stopped the transfer.
  private var isStopped = false
  private let errorText = UnsafeMutablePointer<CChar>.allocate(capacity: Int(CURL_ERROR_SIZE))

  init(_ server: ServerEndpoint) {
    guard let easy = curl_easy_init() else {
      preconditionFailure("libcurl could not allocate memory")
    }
    self.easy = easy
    (defaultServer, self.server) = (server, server)
  }

  /// Frees the handle; it must not be in use.
  func close() {
    curl_easy_cleanup(easy)
    curl_slist_free_all(headerList)
    errorText.deallocate()
  }

  private func set(_ option: CURLoption, _ value: Int) {
    let result = millrace_curl_set_long(easy, option, value)
    precondition(result == CURLE_OK, "libcurl rejected option \(option.rawValue)")
  }

  private func set(_ option: CURLoption, _ text: String) {
    let result = millrace_curl_set_text(easy, option, text)
    precondition(result == CURLE_OK, "libcurl rejected option \(option.rawValue)")
  }

  private func set(_ option: CURLoption, pointer: UnsafeRawPointer?) {
    let result = millrace_curl_set_pointer(easy, option, pointer)
    precondition(result == CURLE_OK, "libcurl rejected option \(option.rawValue)")
  }

  // MARK: - Preparing a request

  func load(
    _ request: ClientRequest, receive: (([UInt8]) -> Bool)?,
    then: @escaping (Client.Outcome) -> Void
  ) {
    precondition(self.then == nil, "a transfer carries one request at a time")
    (self.receive, self.then) = (receive, then)
    server = request.destination ?? defaultServer
    response = Response(status: 0)
    isStopped = false
    // A reset keeps the open connections.
    curl_easy_reset(easy)
    configure()
    var url = server.url + request.path
    for (index, (name, value)) in request.query.enumerated() {
      url +=
        (index == 0 ? "?" : "&") + ClientRequest.escaped(name) + "=" + ClientRequest.escaped(value)
    }
    set(CURLOPT_URL, url)
    set(CURLOPT_TIMEOUT_MS, Int(request.timeout?.milliseconds ?? 0))
    loadHeaders(request)
    loadBody(request)
    set(CURLOPT_CUSTOMREQUEST, request.method)
  }

  private func configure() {
    let context = UnsafeRawPointer(Unmanaged.passUnretained(self).toOpaque())
    errorText.pointee = 0
    set(CURLOPT_ERRORBUFFER, pointer: errorText)
    set(CURLOPT_PROTOCOLS_STR, "http,https")
    // Following a redirect could send the token to another server.
    set(CURLOPT_FOLLOWLOCATION, 0)
    set(CURLOPT_NETRC, Int(CURL_NETRC_IGNORED.rawValue))
    // Proxy variables do not apply to a server on this machine.
    if server.isLocal || !server.usesProxy { set(CURLOPT_PROXY, "") }
    set(CURLOPT_USERAGENT, "millrace-cli")
    // An empty list offers every coding that libcurl can decode.
    if server.asksForCompression { set(CURLOPT_ACCEPT_ENCODING, "") }
    set(CURLOPT_TCP_NODELAY, 1)
    set(CURLOPT_TCP_KEEPALIVE, 1)
    set(CURLOPT_CONNECTTIMEOUT_MS, Self.connectTimeout)
    set(CURLOPT_HTTP_VERSION, CURL_HTTP_VERSION_2TLS)
    set(CURLOPT_BUFFERSIZE, 256 << 10)
    set(CURLOPT_UPLOAD_BUFFERSIZE, 512 << 10)
    if let file = server.caFile { set(CURLOPT_CAINFO, file) }
    if let file = server.certificate {
      set(CURLOPT_SSLCERT, file)
      set(CURLOPT_SSLKEY, server.key ?? file)
    }
    let write: curl_write_callback = { bytes, size, count, context in
      let transfer = Unmanaged<Transfer>.fromOpaque(context!).takeUnretainedValue()
      return transfer.receiveBody(UnsafeRawBufferPointer(start: bytes, count: size * count))
    }
    millrace_curl_set_callback(easy, CURLOPT_WRITEFUNCTION, write)
    set(CURLOPT_WRITEDATA, pointer: context)
    let head: curl_write_callback = { bytes, size, count, context in
      let transfer = Unmanaged<Transfer>.fromOpaque(context!).takeUnretainedValue()
      transfer.receiveHeader(UnsafeRawBufferPointer(start: bytes, count: size * count))
      return size * count
    }
    millrace_curl_set_callback(easy, CURLOPT_HEADERFUNCTION, head)
    set(CURLOPT_HEADERDATA, pointer: context)
  }

  private func loadHeaders(_ request: ClientRequest) {
    curl_slist_free_all(headerList)
    headerList = nil
    // Without this, libcurl waits for 100 Continue before it sends a large body.
    var texts = ["Expect:"]
    if !request.headers.contains(where: { $0.name == "content-type" }) {
      texts.append("Content-Type:")
    }
    if let token = server.token { texts.append("Authorization: Bearer \(token)") }
    for (name, value) in request.headers {
      // libcurl omits a header that ends with a colon. A semicolon sends it with an empty value.
      texts.append(value.isEmpty ? "\(name);" : "\(name): \(value)")
    }
    for text in texts {
      precondition(!text.utf8.contains { $0 == 0x0a || $0 == 0x0d }, "a header is one line")
      headerList = curl_slist_append(headerList, text)
    }
    if let headerList { millrace_curl_set_list(easy, CURLOPT_HTTPHEADER, headerList) }
  }

  private func loadBody(_ request: ClientRequest) {
    switch request.body {
    case nil:
      if request.method == "GET" {
        set(CURLOPT_HTTPGET, 1)
      } else {
        set(CURLOPT_POSTFIELDS, pointer: errorText)
        millrace_curl_set_size(easy, CURLOPT_POSTFIELDSIZE_LARGE, 0)
      }
    case let bytes?:
      // libcurl reads the bytes without copying them, until `release`.
      bytes.withUnsafeReadableBytesWithStorageManagement { bytes, storage in
        bodyStorage = storage.retain()
        set(CURLOPT_POSTFIELDS, pointer: bytes.baseAddress ?? UnsafeRawPointer(errorText))
      }
      millrace_curl_set_size(
        easy, CURLOPT_POSTFIELDSIZE_LARGE, curl_off_t(bytes.readableBytes))
    }
  }

  /// Clears the request and returns its completion handler. The handle must have left the multi handle.
  func release() -> (Client.Outcome) -> Void {
    guard let then else { preconditionFailure("nothing to release") }
    bodyStorage?.release()
    (receive, self.then, bodyStorage) = (nil, nil, nil)
    return then
  }

  // MARK: - libcurl callbacks

  private func receiveHeader(_ line: UnsafeRawBufferPointer) {
    var text = String(decoding: line, as: UTF8.self)[...]
    while let last = text.last, last.isWhitespace { text.removeLast() }
    if text.hasPrefix("HTTP/") {
      // A new status line follows a 1xx response or a proxy's response to CONNECT.
      let status = text.split(separator: " ").dropFirst().first.flatMap { Int($0) }
      response = Response(status: status ?? 0)
    } else if let colon = text.firstIndex(of: ":"), response.headers.count < 200 {
      let value = text[text.index(after: colon)...].drop { $0 == " " || $0 == "\t" }
      response.headers.append((text[..<colon].lowercased(), String(value)))
    }
  }

  private func receiveBody(_ bytes: UnsafeRawBufferPointer) -> Int {
    if let receive, response.isSuccess {
      guard receive(Array(bytes)) else {
        isStopped = true
        return 0  // libcurl treats this as an error and ends the transfer.
      }
      return bytes.count
    }
    guard response.body.count + bytes.count <= Self.bodyBytesMax else { return 0 }
    response.body += bytes
    return bytes.count
  }

  // MARK: - Result

  /// Whether a successful response has started to arrive.
  var isReceiving: Bool { response.isSuccess }

  /// Interprets `result`. Call this before the handle is reused.
  func outcome(_ result: CURLcode) -> Client.Outcome {
    // A server may send an error and close the connection before it has read the complete request.
    let isComplete =
      result == CURLE_OK || isStopped || (response.status >= 400 && !response.body.isEmpty)
    if isComplete, response.status >= 200 { return .success(response) }
    let unsent = [
      CURLE_COULDNT_CONNECT, CURLE_COULDNT_RESOLVE_HOST, CURLE_COULDNT_RESOLVE_PROXY,
      CURLE_SSL_CONNECT_ERROR, CURLE_PEER_FAILED_VERIFICATION, CURLE_SSL_CACERT_BADFILE,
      CURLE_SSL_CERTPROBLEM, CURLE_URL_MALFORMAT,
    ]
    let permanent = unsent.dropFirst(4)
    var reason = String(cString: errorText)
    if reason.isEmpty { reason = String(cString: curl_easy_strerror(result)) }
    if result == CURLE_WRITE_ERROR { reason = "the response is too large" }
    let isPlainHTTP = result == CURLE_SSL_CONNECT_ERROR && reason.contains("wrong version number")
    if isPlainHTTP {
      reason = "the TLS handshake failed. If the server does not use TLS, use http:// in the URL"
    }
    return .failure(
      TransferError(
        reason: reason, isUnsent: unsent.contains(result),
        isPermanent: isPlainHTTP || permanent.contains(result)))
  }
}
