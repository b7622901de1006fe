// A reusable libcurl easy handle and its current request.
import CCurl
import Glibc
import NIOCore
import Wire

/// Confined to the client's thread. libcurl holds an unretained pointer to this object for the handle's lifetime.
final class OutboundTransfer {
  let easy: UnsafeMutableRawPointer
  private unowned let loop: OutboundLoop
  private var call: OutboundCall?
  /// The options that are currently set on the handle, so that unchanged ones are not set again.
  private var url = ""
  private var method = "POST"
  private var timeoutMilliseconds = 0
  private var tls: WebhookTLS?
  /// Set for each request if there is a proxy.
  private var route: ProxyRoute?
  private var tunnel: UnsafeMutablePointer<curl_slist>?
  /// libcurl's header list, whose nodes point into the request's own buffer.
  private var nodes: UnsafeMutablePointer<curl_slist>
  private var nodesMax: Int
  /// Retains the request's buffers while libcurl uses them.
  private var held: [Unmanaged<AnyObject>] = []
  private var body = ByteBuffer()
  private var isCut = false
  /// The size of the response head, including any preceding 1xx heads.
  private var headBytes = 0
  private var hasCompleteHead = false
  private var refused: (address: IPAddress, kind: String)?
  private var hasAttemptedConnection = false
  /// Whether creating a socket failed locally, which is not the endpoint's fault.
  private var lacksSockets = false
  /// How often the request was repeated on a new connection, and the time that the earlier tries took.
  private var repeats = (count: 0, elapsed: Duration.zero)
  private static let repeatsMax = 2
  private var pinned: UnsafeMutablePointer<curl_slist>?
  private let errorText = UnsafeMutablePointer<CChar>.allocate(capacity: Int(CURL_ERROR_SIZE))

  /// A C string that is never freed, because libcurl keeps the pointer.
  private struct Constant: @unchecked Sendable {
    let text: UnsafeMutablePointer<CChar>
    init(_ string: String) { text = strdup(string) }
  }
  /// A header line without a value stops libcurl from sending that header.
  private static let noExpect = Constant("Expect:")
  private static let noContentType = Constant("Content-Type:")

  init(_ loop: OutboundLoop) {
    guard let easy = curl_easy_init() else { preconditionFailure("no memory for libcurl") }
    self.easy = easy
    self.loop = loop
    nodesMax = 32
    nodes = .allocate(capacity: nodesMax)
    configure()
  }

  /// Frees the handle, which must not be in use.
  func close() {
    precondition(call == nil, "a transfer is released before its handle is")
    curl_easy_cleanup(easy)
    curl_slist_free_all(pinned)
    curl_slist_free_all(tunnel)
    nodes.deallocate()
    errorText.deallocate()
  }

  /// Returns the transfer that owns a libcurl handle.
  static func of(_ easy: UnsafeMutableRawPointer) -> OutboundTransfer {
    var context: UnsafeMutablePointer<CChar>?
    millrace_curl_get_text(easy, CURLINFO_PRIVATE, &context)
    return Unmanaged<OutboundTransfer>.fromOpaque(context!).takeUnretainedValue()
  }

  // MARK: - Options

  private func set(_ option: CURLoption, _ value: Int) {
    let result = millrace_curl_set_long(easy, option, value)
    precondition(result == CURLE_OK, "libcurl rejected option \(option.rawValue)")
  }

  private func set(_ option: CURLoption, _ text: String?) {
    let result = millrace_curl_set_text(easy, option, text)
    precondition(result == CURLE_OK, "libcurl rejected option \(option.rawValue)")
  }

  private func set(_ option: CURLoption, pointer: UnsafeRawPointer?) {
    let result = millrace_curl_set_pointer(easy, option, pointer)
    precondition(result == CURLE_OK, "libcurl rejected option \(option.rawValue)")
  }

  private func set(_ option: CURLoption, blob text: String?) {
    guard var text else { return set(option, pointer: nil) }
    text.withUTF8 { bytes in
      let blob = curl_blob(
        data: UnsafeMutableRawPointer(mutating: bytes.baseAddress), len: bytes.count,
        flags: UInt32(CURL_BLOB_COPY))
      withUnsafePointer(to: blob) { set(option, pointer: $0) }
    }
  }

  /// Sets the options that apply to every request.
  private func configure() {
    let me = UnsafeRawPointer(Unmanaged.passUnretained(self).toOpaque())
    set(CURLOPT_PRIVATE, pointer: me)
    set(CURLOPT_ERRORBUFFER, pointer: errorText)
    set(CURLOPT_NOSIGNAL, 1)
    // Aborting a request must not wait for a DNS lookup in progress.
    set(CURLOPT_QUICK_EXIT, 1)
    set(CURLOPT_PROTOCOLS_STR, "http,https")
    set(CURLOPT_REDIR_PROTOCOLS_STR, "http,https")
    set(CURLOPT_FOLLOWLOCATION, 0)
    set(CURLOPT_DISALLOW_USERNAME_IN_URL, 1)
    set(CURLOPT_PROXY, "")  // Ignore proxy environment variables.
    set(CURLOPT_NOPROXY, "")
    if let proxy = loop.settings.proxy {
      set(CURLOPT_HTTPPROXYTUNNEL, 1)
      set(CURLOPT_SUPPRESS_CONNECT_HEADERS, 1)
      set(CURLOPT_PROXYUSERPWD, proxy.credentials)
    }
    set(CURLOPT_NETRC, Int(CURL_NETRC_IGNORED.rawValue))
    set(CURLOPT_USERAGENT, loop.settings.userAgent)
    set(CURLOPT_TCP_NODELAY, 1)
    set(CURLOPT_HTTP_VERSION, CURL_HTTP_VERSION_2TLS)
    set(CURLOPT_MAXLIFETIME_CONN, Int(loop.settings.connectionAgeMax / .seconds(1)))
    set(CURLOPT_BUFFERSIZE, 8 << 10)
    if loop.settings.isForObjects {
      set(CURLOPT_HTTP_VERSION, CURL_HTTP_VERSION_1_1)
      set(CURLOPT_BUFFERSIZE, 256 << 10)
      set(CURLOPT_PATH_AS_IS, 1)
    }
    configureTLS()
    configureSockets(me)
    for name in loop.settings.pinnedNames { pinned = curl_slist_append(pinned, name) }
    if let pinned { millrace_curl_set_list(easy, CURLOPT_RESOLVE, pinned) }
    let write: curl_write_callback = { bytes, size, count, context in
      let transfer = Unmanaged<OutboundTransfer>.fromOpaque(context!).takeUnretainedValue()
      return transfer.receive(UnsafeRawBufferPointer(start: bytes, count: size * count))
    }
    millrace_curl_set_callback(easy, CURLOPT_WRITEFUNCTION, write)
    set(CURLOPT_WRITEDATA, pointer: me)
    let head: curl_write_callback = { bytes, size, count, context in
      let transfer = Unmanaged<OutboundTransfer>.fromOpaque(context!).takeUnretainedValue()
      return transfer.receiveHead(UnsafeRawBufferPointer(start: bytes, count: size * count))
    }
    millrace_curl_set_callback(easy, CURLOPT_HEADERFUNCTION, head)
    set(CURLOPT_HEADERDATA, pointer: me)
  }

  private func configureTLS() {
    set(CURLOPT_SSL_VERIFYPEER, 1)
    set(CURLOPT_SSL_VERIFYHOST, 2)
    set(CURLOPT_SSLVERSION, Int(CURL_SSLVERSION_TLSv1_2))
    // Use the shared `TrustStore`. Debian's libcurl would reread the CA bundle for each connection, because its default
    // CAPATH disables its cache.
    set(CURLOPT_CAINFO, nil)
    set(CURLOPT_CAPATH, nil)
    if let certificate = loop.settings.certificate {
      set(CURLOPT_SSLCERT, certificate.chainFile)
      set(CURLOPT_SSLKEY, certificate.keyFile)
    }
    let context: curl_ssl_ctx_callback = { _, context, owner in
      let transfer = Unmanaged<OutboundTransfer>.fromOpaque(owner!).takeUnretainedValue()
      if transfer.tls?.ca == nil {
        transfer.loop.trust.install(in: context!)
      } else {
        transfer.loop.trust.copy(into: context!)
      }
      return CURLE_OK
    }
    millrace_curl_set_ssl_context(easy, context)
    set(CURLOPT_SSL_CTX_DATA, pointer: Unmanaged.passUnretained(self).toOpaque())
  }

  private func configureSockets(_ me: UnsafeRawPointer) {
    let open: curl_opensocket_callback = { context, _, address in
      let transfer = Unmanaged<OutboundTransfer>.fromOpaque(context!).takeUnretainedValue()
      return transfer.open(address!)
    }
    millrace_curl_set_open_socket(easy, open)
    set(CURLOPT_OPENSOCKETDATA, pointer: me)
    let check: curl_prereq_callback = { context, address, _, _, _ in
      let transfer = Unmanaged<OutboundTransfer>.fromOpaque(context!).takeUnretainedValue()
      return transfer.maySend(to: address) ? CURL_PREREQFUNC_OK : CURL_PREREQFUNC_ABORT
    }
    set(CURLOPT_PREREQFUNCTION, pointer: unsafeBitCast(check, to: UnsafeRawPointer.self))
    set(CURLOPT_PREREQDATA, pointer: me)
    // A connection outlives the transfer that opened it, so the close callback goes to `OutboundSockets`.
    let close: curl_closesocket_callback = { context, socket in
      Unmanaged<OutboundSockets>.fromOpaque(context!).takeUnretainedValue().close(socket)
    }
    millrace_curl_set_close_socket(easy, close)
    set(CURLOPT_CLOSESOCKETDATA, pointer: Unmanaged.passUnretained(loop.sockets).toOpaque())
  }

  // MARK: - Requests

  /// Configures the handle for `call`.
  func prepare(_ call: OutboundCall) {
    precondition(self.call == nil, "a transfer carries one request at a time")
    self.call = call
    let request = call.request
    if request.target.url != url {
      url = request.target.url
      set(CURLOPT_URL, url)
      // A TLS connection may negotiate HTTP/2, so wait for it instead of opening more connections.
      set(CURLOPT_PIPEWAIT, request.target.isTLS && !loop.settings.isForObjects ? 1 : 0)
    }
    if request.method != method {
      method = request.method
      set(CURLOPT_CUSTOMREQUEST, method)
    }
    prepareTimeout(request.timeout)
    if let timeout = request.stallTimeout {
      let seconds = max(1, Int((timeout / .seconds(1)).rounded()))
      set(CURLOPT_CONNECTTIMEOUT, seconds)
      set(CURLOPT_LOW_SPEED_TIME, seconds)
      set(CURLOPT_LOW_SPEED_LIMIT, 1 << 10)
    }
    if request.tls != tls {
      tls = request.tls
      // libcurl compares these options before it reuses a connection or resumes a TLS session.
      set(CURLOPT_SSLCERT_BLOB, blob: tls?.certificate)
      set(CURLOPT_SSLKEY_BLOB, blob: tls?.key)
      set(CURLOPT_CAINFO_BLOB, blob: tls?.ca)
    }
    if loop.settings.proxy != nil { prepareLookup() }
    prepareHeaders(request.headers)
    set(CURLOPT_POSTFIELDS, pointer: hold(request.body) ?? UnsafeRawPointer(Self.noExpect.text))
    millrace_curl_set_size(
      easy, CURLOPT_POSTFIELDSIZE_LARGE, curl_off_t(request.body.readableBytes))
    // Otherwise libcurl would send an empty body. Setting POSTFIELDS for the next request reverts this.
    if method == "GET" { set(CURLOPT_HTTPGET, 1) }
    errorText.pointee = 0
  }

  private func prepareTimeout(_ timeout: Duration) {
    let milliseconds = max(1, Int(timeout / .milliseconds(1)))
    guard milliseconds != timeoutMilliseconds else { return }
    timeoutMilliseconds = milliseconds
    set(CURLOPT_TIMEOUT_MS, milliseconds)
    let connect = Int(loop.settings.connectTimeout / .milliseconds(1))
    set(CURLOPT_CONNECTTIMEOUT_MS, min(milliseconds, connect))
  }

  private func prepareHeaders(_ headers: OutboundHeaders) {
    let count = headers.count + 2
    if count > nodesMax {
      nodes.deallocate()
      nodesMax = count
      nodes = .allocate(capacity: nodesMax)
    }
    var used = 0
    func add(_ line: UnsafeMutablePointer<CChar>) {
      nodes[used] = curl_slist(data: line, next: nil)
      if used > 0 { nodes[used - 1].next = nodes + used }
      used += 1
    }
    if let lines = hold(headers.lines) {
      var line = UnsafeMutablePointer(mutating: lines.assumingMemoryBound(to: CChar.self))
      for _ in 0..<headers.count {
        add(line)
        line += strlen(line) + 1
      }
    }
    if !headers.hasContentType { add(Self.noContentType.text) }
    add(Self.noExpect.text)
    millrace_curl_set_list(easy, CURLOPT_HTTPHEADER, nodes)
  }

  /// Retains a buffer's storage until `release`, and returns the address of its bytes.
  private func hold(_ buffer: ByteBuffer) -> UnsafeRawPointer? {
    guard buffer.readableBytes > 0 else { return nil }
    return buffer.withUnsafeReadableBytesWithStorageManagement { bytes, storage in
      held.append(storage.retain())
      return bytes.baseAddress
    }
  }

  /// Resets the transfer and returns its call. The handle must already be removed from the multi handle.
  func release() -> OutboundCall {
    guard let call else { preconditionFailure("nothing to release") }
    self.call = nil
    for storage in held { storage.release() }
    held.removeAll(keepingCapacity: true)
    body = ByteBuffer()
    isCut = false
    headBytes = 0
    hasCompleteHead = false
    refused = nil
    hasAttemptedConnection = false
    lacksSockets = false
    if repeats.count > 0 { set(CURLOPT_FRESH_CONNECT, 0) }
    repeats = (0, .zero)
    return call
  }

  /// Whether an HTTP/2 connection ended before any response, as it does for a request that GOAWAY refuses (RFC 9113
  /// §8.7). libcurl 7.88 does not repeat such a request by itself.
  func isRefused(_ result: CURLcode) -> Bool {
    result == CURLE_HTTP2 && headBytes == 0 && repeats.count < Self.repeatsMax
  }

  /// Configures another try on a new connection. The handle must already be removed from the multi handle.
  func prepareRepeat() {
    guard let call else { preconditionFailure("there is no request to repeat") }
    repeats = (repeats.count + 1, repeats.elapsed + passTime)
    set(CURLOPT_FRESH_CONNECT, 1)
    prepareTimeout(call.request.timeout - repeats.elapsed - (route?.elapsed ?? .zero))
    errorText.pointee = 0
  }

  // MARK: - Proxy

  /// Configures the first pass of a `ProxyRoute`.
  private func prepareLookup() {
    route = ProxyRoute()
    set(CURLOPT_PROXY, "")
    set(CURLOPT_FRESH_CONNECT, 1)
    millrace_curl_set_list(easy, CURLOPT_CONNECT_TO, nil)
  }

  /// Returns the address to request a tunnel to, or nil if `result` ends the request.
  func nextTunnel(after result: CURLcode) -> IPAddress? {
    guard let route else { return nil }
    let isUnconnected =
      route.address == nil
      ? result == CURLE_COULDNT_CONNECT
      : result != CURLE_OK && long(CURLINFO_HTTP_CONNECTCODE) >= 500
    let time = passTime
    return isUnconnected ? self.route?.advance(after: time) : nil
  }

  /// Configures the next pass. The handle must already be removed from the multi handle.
  func prepareTunnel(to address: IPAddress) {
    guard let call, let route else { preconditionFailure("the request is not proxied") }
    set(CURLOPT_PROXY, loop.settings.proxy?.origin)
    set(CURLOPT_FRESH_CONNECT, 0)
    curl_slist_free_all(tunnel)
    // The URL's host still determines the Host header, SNI and the name that the certificate must have.
    tunnel = curl_slist_append(nil, address.isIPv6 ? "::[\(address)]:" : "::\(address):")
    millrace_curl_set_list(easy, CURLOPT_CONNECT_TO, tunnel)
    prepareTimeout(call.request.timeout - route.elapsed)
    (refused, headBytes, hasCompleteHead) = (nil, 0, false)
    errorText.pointee = 0
  }

  /// Returns the failure if the request ended before the proxy had opened a tunnel.
  private func proxyFailure(_ result: CURLcode, latency: Duration) -> OutboundFailure? {
    guard result != CURLE_OK, let address = route?.address, let proxy = loop.settings.proxy else {
      return nil
    }
    let status = long(CURLINFO_HTTP_CONNECTCODE)
    var failure = OutboundFailure(reason: .connect, text: "", latency: latency)
    if status == 407 {
      failure.text = "the proxy returned 407; check the user name and password in --webhook-proxy"
      failure.outagePause = OutboundProxy.outagePause
    } else if status >= 300 {
      failure.text = "the proxy returned \(status) when asked to connect to \(address)"
    } else if status == 0, hasAttemptedConnection, result == CURLE_OPERATION_TIMEDOUT,
      long(CURLINFO_REQUEST_SIZE) > 0
    {
      // A proxy responds to CONNECT only after it has reached the endpoint.
      failure.reason = .timeout
      failure.text = "the connection attempt to \(address) through the proxy timed out"
    } else if result == CURLE_COULDNT_RESOLVE_PROXY || result == CURLE_COULDNT_CONNECT
      || (status == 0 && hasAttemptedConnection)
    {
      failure.text = "the proxy \(proxy.origin) is unreachable or did not respond"
      failure.outagePause = OutboundProxy.outagePause
    } else {
      return nil
    }
    return failure
  }

  // MARK: - libcurl callbacks

  private var policy: EgressPolicy {
    call?.request.isPublicOnly == true ? EgressPolicy() : loop.settings.policy
  }

  /// Checks a reused connection, which a request with a wider policy may have opened.
  private func maySend(to text: UnsafePointer<CChar>?) -> Bool {
    guard call?.request.isPublicOnly == true, route == nil else { return true }
    guard let address = text.flatMap({ IPAddress(String(cString: $0)) }) else { return false }
    guard let kind = policy.refusal(of: address) else { return true }
    refused = (address, kind)
    return false
  }

  private func open(_ address: UnsafeMutablePointer<curl_sockaddr>) -> curl_socket_t {
    let bytes = Int(address.pointee.addrlen)
    // This is the exact address that connect() will use, so it cannot change after the check.
    let found = withUnsafePointer(to: &address.pointee.addr) { IPAddress($0, bytes: bytes) }
    guard let found else { return CURL_SOCKET_BAD }
    // The socket for a tunnel goes to the proxy, and the tunnel's address was checked in the first pass.
    if route?.address == nil {
      if let kind = policy.refusal(of: found) {
        refused = (found, kind)
        return CURL_SOCKET_BAD
      }
      route?.add(found)
      if route != nil { return CURL_SOCKET_BAD }
    }
    hasAttemptedConnection = true
    let socket = loop.sockets.open(
      address.pointee.family, address.pointee.socktype, address.pointee.protocol)
    if socket < 0 { lacksSockets = true }
    return socket
  }

  /// Tracks whether the head is complete, because libcurl reports a truncated head as a success. An empty line ends a
  /// head, and another head follows a 1xx response. Trailers arrive here too, without a final empty line.
  private func receiveHead(_ line: UnsafeRawBufferPointer) -> Int {
    headBytes += line.count
    hasCompleteHead = line.count <= 2 || (hasCompleteHead && !line.starts(with: "HTTP/".utf8))
    return headBytes <= loop.settings.answerHeadBytesMax ? line.count : 0
  }

  private func receive(_ bytes: UnsafeRawBufferPointer) -> Int {
    let room = loop.settings.answerBytesMax - body.readableBytes
    body.writeBytes(bytes.prefix(room))
    if bytes.count <= room { return bytes.count }
    isCut = true
    return 0  // libcurl treats this as an error and ends the transfer.
  }

  // MARK: - Results

  /// Converts libcurl's result. Must be called before `release`.
  func outcome(_ result: CURLcode) -> Result<OutboundAnswer, OutboundFailure> {
    let latency = passTime + repeats.elapsed + (route?.elapsed ?? .zero)
    var result = result
    if result == CURLE_OK, !hasCompleteHead { result = CURLE_GOT_NOTHING }
    if result == CURLE_HTTP2_STREAM, isWhole { result = CURLE_OK }
    if lacksSockets, result == CURLE_COULDNT_CONNECT {
      return .failure(OutboundFailure(.internalTrouble))
    }
    if call?.request.isPublicOnly == true, !hasAttemptedConnection, let (address, kind) = refused {
      let text = "the host's address is not public (\(kind)), which this webhook requires"
      return .failure(
        OutboundFailure(reason: .refusedAddress(address, range: kind), text: text, latency: latency)
      )
    }
    if let failure = proxyFailure(result, latency: latency) { return .failure(failure) }
    guard result == CURLE_OK || (result == CURLE_WRITE_ERROR && isCut) else {
      return .failure(
        OutboundFailure(
          result, refused: hasAttemptedConnection ? nil : refused, target: call!.request.target,
          libcurlMessage: String(cString: errorText), remoteAddress: remoteAddress,
          latency: latency,
          explainsTLS: !loop.settings.isForObjects))
    }
    let status = long(CURLINFO_RESPONSE_CODE)
    var headers: [String: String] = [:]
    for name in loop.settings.keptHeaders { headers[name] = header(name) }
    return .success(
      OutboundAnswer(
        status: status, retryAfter: status == 429 || status == 503 ? header("retry-after") : nil,
        location: (300...399).contains(status) ? header("location") : nil,
        cacheControl: method == "GET" ? header("cache-control") : nil,
        body: body, isCut: isCut, latency: latency, remoteAddress: remoteAddress ?? "",
        protocolVersion: long(CURLINFO_HTTP_VERSION) == CURL_HTTP_VERSION_2_0 ? .http2 : .http1,
        rateLimitPause: status == 429 ? RateLimitHeaders.pause(header) : nil, headers: headers))
  }

  /// Whether the whole response has arrived. An HTTP/2 server such as nginx may respond before it has read the
  /// request and then reset the stream (RFC 9113 §8.1), which libcurl reports as a failure.
  private var isWhole: Bool {
    var announced: curl_off_t = -1
    millrace_curl_get_size(easy, CURLINFO_CONTENT_LENGTH_DOWNLOAD_T, &announced)
    guard hasCompleteHead, long(CURLINFO_RESPONSE_CODE) >= 200 else { return false }
    // Without a declared length, only libcurl's message shows whether the reset had an error code.
    return announced < 0
      ? !String(cString: errorText).contains("not closed cleanly") : announced == body.readableBytes
  }

  private var passTime: Duration {
    var microseconds: curl_off_t = 0
    millrace_curl_get_size(easy, CURLINFO_TOTAL_TIME_T, &microseconds)
    return .microseconds(Int64(microseconds))
  }

  private func long(_ info: CURLINFO) -> Int {
    var value = 0
    millrace_curl_get_long(easy, info, &value)
    return value
  }

  private var remoteAddress: String? {
    var text: UnsafeMutablePointer<CChar>?
    millrace_curl_get_text(easy, CURLINFO_PRIMARY_IP, &text)
    guard let text, text.pointee != 0 else { return nil }
    return String(cString: text)
  }

  private func header(_ name: String) -> String? {
    var found: UnsafeMutablePointer<curl_header>?
    guard curl_easy_header(easy, name, 0, UInt32(CURLH_HEADER), -1, &found) == CURLHE_OK,
      let found
    else { return nil }
    return String(cString: found.pointee.value)
  }
}
