// Wraps nghttp2 for the server and for calls to other nodes: sets its options and turns its callbacks into methods.
import CNghttp2

/// One end of an HTTP/2 connection, without I/O.
package final class HTTP2Endpoint {
  /// Freed in `deinit`, which must never run inside one of the session's own callbacks.
  package let session: OpaquePointer
  /// The owner of this endpoint, which must be set before `session` is used.
  package unowned(unsafe) var callbacks: (any HTTP2Callbacks)?

  package init(_ library: HTTP2Library) {
    var session: OpaquePointer?
    let make = library.isServer ? nghttp2_session_server_new2 : nghttp2_session_client_new2
    let made = make(&session, library.callbacks, nil, library.options)
    precondition(made == 0, "no memory for nghttp2")
    self.session = session!
    nghttp2_session_set_user_data(session, Unmanaged.passUnretained(self).toOpaque())
  }

  deinit { nghttp2_session_del(session) }

  package static var noFlags: UInt8 { UInt8(NGHTTP2_FLAG_NONE.rawValue) }

  /// Traps on failure, because a submission fails only through lack of memory or a bug.
  func check(_ result: Int32) { precondition(result == 0, "nghttp2: error \(result)") }

  /// - Parameter windowBytes: the connection's flow-control window, which all streams share.
  package func submit(_ settings: [(nghttp2_settings_id, Int)], windowBytes: Int) {
    let entries = settings.map {
      nghttp2_settings_entry(settings_id: Int32($0.0.rawValue), value: UInt32($0.1))
    }
    check(nghttp2_submit_settings(session, Self.noFlags, entries, entries.count))
    check(nghttp2_session_set_local_window_size(session, Self.noFlags, 0, Int32(windowBytes)))
  }
}

/// The events of an `HTTP2Endpoint`.
package protocol HTTP2Callbacks: AnyObject {
  func frameBegins(_ header: nghttp2_frame_hd)
  func headersBegin(_ frame: nghttp2_frame)
  func header(
    _ stream: Int32, _ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer
  )
  func invalidHeader()
  func data(_ stream: Int32, _ bytes: UnsafeRawBufferPointer)
  func frameReceived(_ frame: nghttp2_frame)
  func streamClosed(_ stream: Int32, _ error: UInt32)
  func frameSent(_ frame: nghttp2_frame)
  func frameNotSent(_ frame: nghttp2_frame)
  /// Returns how many bytes of DATA can be sent now, up to `room`. Returning 0 without `isLast` defers the stream until
  /// it is resumed.
  func dataAvailable(_ stream: Int32, room: Int) -> (count: Int, isLast: Bool)
  func sendData(_ stream: Int32, header: UnsafeRawBufferPointer, count: Int) -> Int32
}

/// Owns the nghttp2 callbacks and options that the HTTP/2 sessions of one event loop share.
package final class HTTP2Library {
  let isServer: Bool
  let callbacks: OpaquePointer
  let options: OpaquePointer

  package init(isServer: Bool) {
    self.isServer = isServer
    var callbacks: OpaquePointer?
    var options: OpaquePointer?
    precondition(
      nghttp2_session_callbacks_new(&callbacks) == 0 && nghttp2_option_new(&options) == 0,
      "no memory for nghttp2")
    self.callbacks = callbacks!
    self.options = options!
    setOptions()
    setInputCallbacks()
    setOutputCallbacks()
  }

  deinit {
    nghttp2_session_callbacks_del(callbacks)
    nghttp2_option_del(options)
  }

  private static func endpoint(_ user: UnsafeMutableRawPointer?) -> any HTTP2Callbacks {
    Unmanaged<HTTP2Endpoint>.fromOpaque(user!).takeUnretainedValue().callbacks!
  }

  private func setOptions() {
    // Flow-control windows reopen when data has been processed, not when it arrives.
    nghttp2_option_set_no_auto_window_update(options, 1)
    // nghttp2 keeps closed streams only for RFC 7540 priorities, which the server does not use.
    nghttp2_option_set_no_closed_streams(options, 1)
    guard isServer else { return }
    // A browser that leaves a page resets a few streams. Rapid reset (CVE-2023-44487) resets thousands per second.
    nghttp2_option_set_stream_reset_rate_limit(options, 500, 50)
    // CVE-2024-28182: a head within the limit needs few CONTINUATION frames.
    nghttp2_option_set_max_continuations(options, 8)
    // Limits the PING and SETTINGS acknowledgements that are queued for a peer that does not read.
    nghttp2_option_set_max_outbound_ack(options, 256)
    nghttp2_option_set_max_settings(options, 32)
  }

  private func setInputCallbacks() {
    nghttp2_session_callbacks_set_on_begin_frame_callback(callbacks) { _, header, user in
      HTTP2Library.endpoint(user).frameBegins(header!.pointee)
      return 0
    }
    nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks) { _, frame, user in
      HTTP2Library.endpoint(user).headersBegin(frame!.pointee)
      return 0
    }
    nghttp2_session_callbacks_set_on_header_callback(callbacks) {
      _, frame, name, nameBytes, value, valueBytes, _, user in
      HTTP2Library.endpoint(user).header(
        frame!.pointee.hd.stream_id, UnsafeRawBufferPointer(start: name, count: nameBytes),
        UnsafeRawBufferPointer(start: value, count: valueBytes))
      return 0
    }
    nghttp2_session_callbacks_set_on_invalid_header_callback(callbacks) {
      _, frame, _, _, _, _, _, user in
      HTTP2Library.endpoint(user).invalidHeader()
      return 0
    }
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks) {
      _, _, stream, bytes, count, user in
      HTTP2Library.endpoint(user).data(stream, UnsafeRawBufferPointer(start: bytes, count: count))
      return 0
    }
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks) { _, frame, user in
      HTTP2Library.endpoint(user).frameReceived(frame!.pointee)
      return 0
    }
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks) { _, stream, error, user in
      HTTP2Library.endpoint(user).streamClosed(stream, error)
      return 0
    }
  }

  private func setOutputCallbacks() {
    nghttp2_session_callbacks_set_on_frame_send_callback(callbacks) { _, frame, user in
      HTTP2Library.endpoint(user).frameSent(frame!.pointee)
      return 0
    }
    nghttp2_session_callbacks_set_on_frame_not_send_callback(callbacks) { _, frame, _, user in
      HTTP2Library.endpoint(user).frameNotSent(frame!.pointee)
      return 0
    }
    nghttp2_session_callbacks_set_send_data_callback(callbacks) {
      _, frame, header, count, _, user in
      HTTP2Library.endpoint(user).sendData(
        frame!.pointee.hd.stream_id,
        header: UnsafeRawBufferPointer(start: header, count: 9), count: count)
    }
  }

  /// Returns a provider that reports only lengths, so that the bytes are copied just once, in `sendData`.
  package static func dataProvider() -> nghttp2_data_provider {
    nghttp2_data_provider(
      source: nghttp2_data_source(fd: 0),
      read_callback: { _, stream, _, room, flags, _, user in
        let (count, isLast) = HTTP2Library.endpoint(user).dataAvailable(stream, room: room)
        if count == 0 && !isLast { return ssize_t(NGHTTP2_ERR_DEFERRED.rawValue) }
        flags!.pointee |= NGHTTP2_DATA_FLAG_NO_COPY.rawValue
        if isLast { flags!.pointee |= NGHTTP2_DATA_FLAG_EOF.rawValue }
        return count
      })
  }
}
