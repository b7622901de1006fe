// The client side of HTTP/2 on one connection to another node, multiplexing all of its transfers.
import CNghttp2
import NIOCore

final class PeerSession: HTTP2Callbacks {
  private let endpoint: HTTP2Endpoint
  var session: OpaquePointer { endpoint.session }
  private unowned let connection: PeerConnection
  private let fields: HTTP2Fields
  private var transfers: [Int32: PeerTransfer] = [:]
  /// The transfers with pending events, which are delivered after nghttp2 has returned.
  private var withEvents: [PeerTransfer] = []
  private var isReceiving = false
  private var isPumping = false
  private(set) var isOver = false
  /// Whether the session accepts no more requests, because the peer sent GOAWAY or stream IDs are running out.
  private(set) var isRetiring = false
  private var nextDeadline = NIODeadline.distantFuture

  /// The initial flow-control window of a stream. It bounds the memory for a response that is relayed to a slow client.
  /// Other large responses switch to `wideWindowBytes`.
  static let streamWindowBytes = 256 << 10
  static let wideWindowBytes = 8 << 20
  static let connectionWindowBytes = 64 << 20
  static let responseBytesMax = 64 << 20
  /// The output that one flush passes to the connection.
  static let pumpBytesMax = 256 << 10
  /// Stream IDs end at 2^31. A connection is replaced once it has used half of them.
  private static let streamNumberMax: UInt32 = 1 << 30

  init(connection: PeerConnection, library: HTTP2Library, fields: HTTP2Fields) {
    self.connection = connection
    self.fields = fields
    endpoint = HTTP2Endpoint(library)
    endpoint.callbacks = self
    endpoint.submit(
      [
        (NGHTTP2_SETTINGS_ENABLE_PUSH, 0),
        (NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, Self.streamWindowBytes),
        (NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1),
      ], windowBytes: Self.connectionWindowBytes)
  }

  /// Whether no transfer is in flight.
  var isIdle: Bool { transfers.isEmpty }

  // MARK: Requests

  func send(_ transfer: PeerTransfer) {
    precondition(!isOver && !isRetiring, "the session no longer accepts requests")
    let head = transfer.head
    fields.add(":method", head.method)
    fields.add(":scheme", connection.isTLS ? "https" : "http")
    fields.add(":authority", head.authority ?? connection.authority)
    fields.add(":path", head.target)
    for field in head.headers.fields { fields.add(field.name, field.value) }
    // The length lets the peer preallocate for a large body, and is required before authentication.
    if transfer.bodyBytes > Self.pumpBytesMax / 4 || !connection.isReady {
      fields.add("content-length", decimal: transfer.bodyBytes)
    }
    var stream: Int32 = 0
    fields.submit { list, count in
      var provider = HTTP2Library.dataProvider()
      stream = withUnsafePointer(to: &provider) {
        nghttp2_submit_request(
          session, nil, list, count, transfer.bodyBytes > 0 ? $0 : nil, nil)
      }
    }
    precondition(stream > 0, "nghttp2: error \(stream)")
    transfer.stream = stream
    transfer.session = self
    transfers[stream] = transfer
    nextDeadline = min(nextDeadline, transfer.deadline)
    if nghttp2_session_get_next_stream_id(session) > Self.streamNumberMax { retire() }
    connection.markDirty()
    transfer.taken()
  }

  /// Resets the transfer's stream if it is still open.
  func cancel(_ transfer: PeerTransfer) {
    guard transfers.removeValue(forKey: transfer.stream) != nil else { return }
    reset(transfer)
    closeIfDone()
  }

  func reset(_ transfer: PeerTransfer) {
    transfers[transfer.stream] = nil
    _ = nghttp2_submit_rst_stream(
      session, HTTP2Endpoint.noFlags, transfer.stream, NGHTTP2_CANCEL.rawValue)
    connection.markDirty()
  }

  /// Returns `count` bytes to the flow-control window of a transfer that is not eager.
  func consume(_ transfer: PeerTransfer, _ count: Int) {
    if count == 0 || isOver { return }
    _ = nghttp2_session_consume_stream(session, transfer.stream, count)
    connection.markDirty()
  }

  /// Fails the transfers whose deadlines have passed.
  func expire(_ now: NIODeadline) {
    if now < nextDeadline { return }
    nextDeadline = .distantFuture
    for transfer in Array(transfers.values) {
      if transfer.deadline > now {
        nextDeadline = min(nextDeadline, transfer.deadline)
      } else {
        reset(transfer)
        transfer.end(Self.failure(of: transfer, "the request timed out"))
      }
    }
    closeIfDone()
  }

  private static func failure(of transfer: PeerTransfer, _ reason: String) -> PeerError {
    transfer.isSent ? .lost(reason) : .unreachable(reason)
  }

  func ping() {
    _ = nghttp2_submit_ping(session, HTTP2Endpoint.noFlags, nil)
    connection.markDirty()
  }

  // MARK: Responses

  func receive(_ bytes: ByteBuffer) {
    if isOver { return }
    isReceiving = true
    let taken = bytes.withUnsafeReadableBytes { bytes in
      nghttp2_session_mem_recv(
        session, bytes.baseAddress?.assumingMemoryBound(to: UInt8.self), bytes.count)
    }
    isReceiving = false
    deliverEvents()
    if taken < 0 {
      connection.close("the peer violated the HTTP/2 protocol (error \(taken))")
    } else {
      connection.markDirty()
    }
  }

  private func addEvents(_ transfer: PeerTransfer, _ pendingEvents: PeerTransfer.Events) {
    if transfer.pendingEvents.isEmpty { withEvents.append(transfer) }
    transfer.pendingEvents.formUnion(pendingEvents)
  }

  private func deliverEvents() {
    while !withEvents.isEmpty {
      let delivering = withEvents
      withEvents.removeAll(keepingCapacity: true)
      for transfer in delivering { transfer.deliverEvents() }
    }
    closeIfDone()
  }

  private func retire() {
    if isRetiring { return }
    isRetiring = true
    connection.later { $0.retire() }
  }

  private func closeIfDone() {
    if isRetiring, transfers.isEmpty, !isOver { connection.later { $0.closeIfIdle() } }
  }

  func headersBegin(_ frame: nghttp2_frame) {
    guard let transfer = transfers[frame.hd.stream_id] else { return }
    // Discard the headers of an interim response such as 100 Continue.
    if transfer.status < 200 { transfer.headers.fields.removeAll() }
  }

  func header(
    _ stream: Int32, _ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer
  ) {
    guard let transfer = transfers[stream] else { return }
    if name.first == UInt8(ascii: ":") {
      transfer.status = value.reduce(0) { $0 * 10 + Int($1 &- 48) }
    } else if FieldText.isWord(name, "content-length") {
      transfer.responseBytesExpected = Int(decimal: String(decoding: value, as: UTF8.self))
    } else if transfer.keepsHeaders {
      transfer.headers.fields.append((FieldText.name(name), FieldText.value(value)))
    }
  }

  func data(_ stream: Int32, _ bytes: UnsafeRawBufferPointer) {
    // Reopen the connection's window at once, so that a slow client blocks only its own stream.
    _ = nghttp2_session_consume_connection(session, bytes.count)
    guard let transfer = transfers[stream] else { return }
    transfer.responseBytesSeen += bytes.count
    if transfer.response.readableBytes + bytes.count > Self.responseBytesMax {
      reset(transfer)
      transfer.error = .lost("the peer sent more than \(Self.responseBytesMax) bytes at once")
      return addEvents(transfer, .end)
    }
    if transfer.response.capacity == 0, let expected = transfer.responseBytesExpected {
      transfer.response.reserveCapacity(min(expected, Self.responseBytesMax))
    }
    transfer.response.writeBytes(bytes)
    addEvents(transfer, .body)
    guard transfer.isEager else { return }
    _ = nghttp2_session_consume_stream(session, stream, bytes.count)
    if !transfer.isWindowWide, transfer.responseBytesSeen > Self.streamWindowBytes / 4 {
      transfer.isWindowWide = true
      _ = nghttp2_session_set_local_window_size(
        session, HTTP2Endpoint.noFlags, stream, Int32(Self.wideWindowBytes))
    }
  }

  func frameReceived(_ frame: nghttp2_frame) {
    let endsStream = frame.hd.flags & UInt8(NGHTTP2_FLAG_END_STREAM.rawValue) != 0
    switch nghttp2_frame_type(UInt32(frame.hd.type)) {
    case NGHTTP2_HEADERS:
      guard let transfer = transfers[frame.hd.stream_id] else { return }
      if endsStream { transfer.isResponseComplete = true }
      if frame.headers.cat != NGHTTP2_HCAT_HEADERS || transfer.responseBytesSeen == 0,
        transfer.status >= 200
      {
        addEvents(transfer, endsStream ? [.head, .onlyHead] : .head)
      }
    case NGHTTP2_DATA:
      if endsStream { transfers[frame.hd.stream_id]?.isResponseComplete = true }
    case NGHTTP2_GOAWAY: retire()
    default: break
    }
  }

  /// A stream that was refused, or that follows the last stream in a GOAWAY, was not processed (RFC 9113 §8.7).
  func frameBegins(_ header: nghttp2_frame_hd) {}
  func invalidHeader() {}

  func streamClosed(_ stream: Int32, _ error: UInt32) {
    guard let transfer = transfers.removeValue(forKey: stream) else { return }
    if !transfer.isResponseComplete {
      transfer.error =
        error == NGHTTP2_REFUSED_STREAM.rawValue
        ? .unreachable("the peer accepts no more requests on this connection")
        : Self.failure(of: transfer, "the peer aborted its response (HTTP/2 error \(error))")
    }
    addEvents(transfer, .end)
  }

  // MARK: Output

  /// Passes the frames that can be sent now to the connection.
  func pump() {
    if isReceiving || isPumping || isOver { return }
    isPumping = true
    while connection.mayWrite(upTo: Self.pumpBytesMax) {
      var bytes: UnsafePointer<UInt8>?
      let count = nghttp2_session_mem_send(session, &bytes)
      if count <= 0 { break }
      connection.append(UnsafeRawBufferPointer(start: bytes, count: count))
    }
    isPumping = false
    deliverEvents()
    if nghttp2_session_want_read(session) == 0, nghttp2_session_want_write(session) == 0 {
      connection.later { $0.close("the peer closed the connection") }
    }
  }

  func dataAvailable(_ stream: Int32, room: Int) -> (count: Int, isLast: Bool) {
    guard let transfer = transfers[stream] else { return (0, true) }
    let count = min(room, transfer.body.readableBytes)
    return (count, count == transfer.body.readableBytes)
  }

  func sendData(_ stream: Int32, header: UnsafeRawBufferPointer, count: Int) -> Int32 {
    if !connection.mayWrite(upTo: Self.pumpBytesMax) { return NGHTTP2_ERR_WOULDBLOCK.rawValue }
    guard let transfer = transfers[stream], transfer.body.readableBytes >= count else {
      return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue
    }
    connection.append(header)
    connection.append(transfer.takeBody(count))
    return 0
  }

  func frameSent(_ frame: nghttp2_frame) {
    guard nghttp2_frame_type(UInt32(frame.hd.type)) == NGHTTP2_HEADERS else { return }
    transfers[frame.hd.stream_id]?.isSent = true
  }

  /// Fails a queued request that will never be sent.
  func frameNotSent(_ frame: nghttp2_frame) {
    guard nghttp2_frame_type(UInt32(frame.hd.type)) == NGHTTP2_HEADERS,
      let transfer = transfers.removeValue(forKey: frame.hd.stream_id)
    else { return }
    transfer.error = .unreachable("the peer accepts no more requests on this connection")
    addEvents(transfer, .end)
  }

  /// Fails all transfers once the connection has closed.
  func closed(_ reason: String) {
    if isOver { return }
    isOver = true
    deliverEvents()
    let failed = transfers.values.ordered { $0.stream < $1.stream }
    transfers = [:]
    for transfer in failed { transfer.end(Self.failure(of: transfer, reason)) }
  }
}
