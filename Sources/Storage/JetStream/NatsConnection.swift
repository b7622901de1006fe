// A minimal wrapper for libnats. No other file calls the library, so that it can be replaced.
import CNats
import Glibc
import NIOCore
import StorageCore
import Synchronization
import Wire

struct NatsError: Error, Sendable {
  var reason: String
  /// Whether retrying cannot help, for example after a rejected login or with an invalid certificate file.
  var isFinal = false
}

/// Receives connection events on the threads of libnats.
protocol NatsConnectionDelegate: AnyObject, Sendable {
  /// Requests in flight, or their responses, are lost.
  func disconnected()
  func reconnected()
  /// The connection is closed permanently, by libnats or by `close`.
  func closed()
}

/// A received message, which is valid only during the callback that receives it.
struct NatsMessage: ~Copyable {
  private let pointer: OpaquePointer
  fileprivate init(_ pointer: OpaquePointer) { self.pointer = pointer }
  deinit { natsMsg_Destroy(pointer) }

  var subject: String { String(cString: natsMsg_GetSubject(pointer)) }
  var reply: String? { natsMsg_GetReply(pointer).map { String(cString: $0) } }

  func header(_ name: String) -> String? {
    var value: UnsafePointer<CChar>?
    guard natsMsgHeader_Get(pointer, name, &value) == NATS_OK, let value else { return nil }
    return String(cString: value)
  }

  /// The HTTP-style status code of a control message from the servers.
  var status: Int? { header("Status").flatMap { Int($0) } }

  /// A copy of the payload.
  var payload: ByteBuffer {
    let count = Int(natsMsg_GetDataLength(pointer))
    guard count > 0, let bytes = natsMsg_GetData(pointer) else { return ByteBuffer() }
    return ByteBuffer(bytes: UnsafeRawBufferPointer(start: bytes, count: count))
  }
}

/// A connection to any server of a NATS cluster, which reconnects automatically.
///
/// `@unchecked` because it owns a pointer that libnats protects with its own locks.
final class NatsConnection: @unchecked Sendable {
  /// Called on a libnats thread, so it should only copy the message and pass it on.
  typealias Receive = @Sendable (borrowing NatsMessage) -> Void

  /// Before 3.6 (Debian 12 has 3.4), libnats crashes if a subscription is freed while its reader holds a message for it
  /// (nats.c #637). A subscription is therefore freed only after this many others have ended.
  private static let endedMax = 64

  private let connection: OpaquePointer
  private let connectionStatus: NatsConnectionStatus
  private let ended = Mutex<[NatsSubscription.Pointer]>([])

  /// Blocks for a few seconds at most. The delegate is retained until `close`.
  init(_ address: NatsAddress, name: String, _ delegate: any NatsConnectionDelegate)
    throws(NatsError)
  {
    connectionStatus = NatsConnectionStatus(delegate)
    connection = try Self.connect(address, name: name, connectionStatus)
  }

  deinit {
    // Closing stops the reader thread, which makes it safe to free the subscriptions.
    natsConnection_Close(connection)
    for subscription in ended.withLock({ $0 }) { natsSubscription_Destroy(subscription.value) }
    natsConnection_Destroy(connection)
  }

  fileprivate func end(_ subscription: NatsSubscription.Pointer) {
    natsSubscription_Unsubscribe(subscription.value)
    let oldest = ended.withLock { ended in
      ended.append(subscription)
      return ended.count > Self.endedMax ? ended.removeFirst() : nil
    }
    if let oldest { natsSubscription_Destroy(oldest.value) }
  }

  /// Callbacks stop shortly afterwards.
  func close() { natsConnection_Close(connection) }

  /// Tracked here because libnats holds its lock for seconds while it reconnects, which would block event loops.
  var isConnected: Bool { connectionStatus.isUp.load(ordering: .relaxed) }

  /// The server's maximum message size, including headers.
  var messageBytesMax: Int { Int(natsConnection_GetMaxPayload(connection)) }

  /// Publishes the concatenated buffers, which are copied once. Success does not mean that the message was sent.
  func publish(
    _ payload: [ByteBuffer], to subject: String, replyTo reply: String?,
    headers: [(name: String, value: String)] = []
  ) throws(NatsError) {
    // While disconnected, libnats would buffer the message and send it after the caller has timed out.
    guard isConnected else { throw NatsError(reason: "there is no connection to NATS") }
    let count = payload.reduce(0) { $0 + $1.readableBytes }
    guard let length = CInt(exactly: count) else {
      throw NatsError(reason: "a message of \(count) bytes is too large")
    }
    var created: OpaquePointer?
    // With a nil data pointer, libnats allocates the payload without filling it.
    try check(natsMsg_Create(&created, subject, reply, nil, length))
    guard let message = created else { throw NatsError(reason: "out of memory") }
    defer { natsMsg_Destroy(message) }
    var target = UnsafeMutableRawPointer(mutating: natsMsg_GetData(message))!
    for part in payload {
      part.withUnsafeReadableBytes { bytes in
        guard let start = bytes.baseAddress else { return }
        target.copyMemory(from: start, byteCount: bytes.count)
        target += bytes.count
      }
    }
    for (name, value) in headers { try check(natsMsgHeader_Set(message, name, value)) }
    try check(natsConnection_PublishMsg(connection, message))
  }
}

extension NatsConnection {
  /// Must be called before any other use, because libnats is loaded at run time.
  static func loadLibrary() throws(NatsError) {
    guard let message = millrace_load_nats() else { return }
    throw NatsError(reason: String(cString: message), isFinal: true)
  }

  /// Returns a unique subject for responses.
  static func makeInbox() throws(NatsError) -> String {
    var text: UnsafeMutablePointer<natsInbox>?
    try check(natsInbox_Create(&text))
    defer { natsInbox_Destroy(text) }
    return String(cString: text!)
  }

  /// Calls `receive` in order for each message on `subject`. The subscription survives reconnections.
  func subscribe(to subject: String, _ receive: @escaping Receive) throws(NatsError)
    -> NatsSubscription
  {
    let listener = NatsListener(receive).retained
    var subscription: OpaquePointer?
    do throws(NatsError) {
      try check(
        natsConnection_Subscribe(
          &subscription, connection, subject,
          { _, _, message, listener in
            if let message { NatsListener<Receive>.at(listener).listener(NatsMessage(message)) }
          }, listener))
    } catch {
      NatsListener<Receive>.release(listener)
      throw error
    }
    let created = NatsSubscription(subscription!, of: self)
    try check(
      natsSubscription_SetOnCompleteCB(
        subscription, { NatsListener<Receive>.release($0) }, listener))
    // Requests limit the size of their responses, and dropping messages would only cause retries.
    try check(natsSubscription_SetPendingLimits(subscription, -1, -1))
    return created
  }

  /// Sends a request, and blocks until it has `responsesMax` responses or `time` has passed.
  func request(
    _ subject: String, _ payload: ByteBuffer = ByteBuffer(), responsesMax: Int = 1,
    within time: Duration
  ) throws(NatsError) -> [Response] {
    var responses: [Response] = []
    try request(subject, payload, within: time) { response in
      responses.append(response)
      return responses.count < responsesMax ? time : .zero
    }
    return responses
  }

  typealias Response = (status: Int?, payload: ByteBuffer)

  /// Sends a request that several servers may respond to, and blocks for up to `time`.
  /// - Parameter receive: handles a response, and returns how much longer to wait for others.
  func request(
    _ subject: String, _ payload: ByteBuffer, within time: Duration,
    receive: (Response) -> Duration
  ) throws(NatsError) {
    let inbox = try Self.makeInbox()
    var subscription: OpaquePointer?
    try check(natsConnection_SubscribeSync(&subscription, connection, inbox))
    let replies = NatsSubscription(subscription!, of: self)
    try publish([payload], to: subject, replyTo: inbox)
    var end = SystemTime().monotonic + time
    while true {
      var pointer: OpaquePointer?
      let left = (end - SystemTime().monotonic) / .milliseconds(1)
      guard left >= 1 else { return }
      let status = replies.next(&pointer, within: Int64(left))
      if status == NATS_TIMEOUT { return }
      if status == NATS_NO_RESPONDERS {
        _ = receive((503, ByteBuffer()))
        return
      }
      try check(status)
      let message = NatsMessage(pointer!)
      let more = receive((message.status, message.payload))
      end = min(end, SystemTime().monotonic + more)
    }
  }
}

/// Tracks whether the connection is up, and forwards its events to the delegate.
private final class NatsConnectionStatus: NatsConnectionDelegate {
  let isUp = Atomic<Bool>(true)
  private let delegate: any NatsConnectionDelegate
  init(_ delegate: any NatsConnectionDelegate) { self.delegate = delegate }

  func disconnected() {
    isUp.store(false, ordering: .relaxed)
    delegate.disconnected()
  }
  func reconnected() {
    isUp.store(true, ordering: .relaxed)
    delegate.reconnected()
  }
  func closed() {
    isUp.store(false, ordering: .relaxed)
    delegate.closed()
  }
}

/// Unsubscribes when it is deallocated.
final class NatsSubscription: Sendable {
  /// `@unchecked` because libnats protects the subscription with its own locks.
  fileprivate struct Pointer: @unchecked Sendable { var value: OpaquePointer }

  private let pointer: Pointer
  private let connection: NatsConnection

  fileprivate init(_ pointer: OpaquePointer, of connection: NatsConnection) {
    self.pointer = Pointer(value: pointer)
    self.connection = connection
  }

  deinit { connection.end(pointer) }

  /// Waits for the next message of a synchronous subscription.
  fileprivate func next(_ message: inout OpaquePointer?, within milliseconds: Int64) -> natsStatus {
    natsSubscription_NextMsg(&message, pointer.value, milliseconds)
  }
}

/// A callback context that is retained until libnats reports that it is no longer needed.
private final class NatsListener<Listener> {
  let listener: Listener
  init(_ listener: Listener) { self.listener = listener }
  var retained: UnsafeMutableRawPointer { Unmanaged.passRetained(self).toOpaque() }
  static func at(_ pointer: UnsafeMutableRawPointer?) -> NatsListener {
    Unmanaged<NatsListener>.fromOpaque(pointer!).takeUnretainedValue()
  }
  static func release(_ pointer: UnsafeMutableRawPointer?) {
    Unmanaged<NatsListener>.fromOpaque(pointer!).release()
  }
}

extension NatsConnection {
  private typealias DelegateListener = NatsListener<any NatsConnectionDelegate>

  private static func connect(
    _ address: NatsAddress, name: String, _ delegate: any NatsConnectionDelegate
  ) throws(NatsError) -> OpaquePointer {
    var created: OpaquePointer?
    try check(natsOptions_Create(&created))
    let options = created!
    defer { natsOptions_Destroy(options) }
    try set(options, address, name: name)
    let listener = DelegateListener(delegate).retained
    var connection: OpaquePointer?
    do throws(NatsError) {
      try check(
        natsOptions_SetDisconnectedCB(
          options, { DelegateListener.at($1).listener.disconnected() }, listener))
      try check(
        natsOptions_SetReconnectedCB(
          options, { DelegateListener.at($1).listener.reconnected() }, listener))
      try check(
        natsOptions_SetClosedCB(
          options,
          {
            DelegateListener.at($1).listener.closed()
            DelegateListener.release($1)
          }, listener))
      var status = natsConnection_Connect(&connection, options)
      // libnats 3.4 signs about one in several hundred logins incorrectly, so the server rejects a valid key.
      for _ in 0..<2 where status == NATS_CONNECTION_AUTH_FAILED && address.credentialsFile != nil {
        status = natsConnection_Connect(&connection, options)
      }
      try check(status)
    } catch {
      DelegateListener.release(listener)
      throw error
    }
    return connection!
  }

  private static func set(_ options: OpaquePointer, _ address: NatsAddress, name: String)
    throws(NatsError)
  {
    try check(natsOptions_SetName(options, name))
    try setServers(options, address.servers)
    // Without this, libnats delays each message by a millisecond in order to batch it.
    try check(natsOptions_SetSendAsap(options, true))
    try check(natsOptions_SetTimeout(options, 3000))
    try check(natsOptions_SetMaxReconnect(options, -1))
    try check(natsOptions_SetReconnectWait(options, 200))
    try check(natsOptions_SetReconnectJitter(options, 100, 300))
    // These settings detect a hung server or a network partition within 6 seconds.
    try check(natsOptions_SetPingInterval(options, 2000))
    try check(natsOptions_SetMaxPingsOut(options, 2))
    try check(natsOptions_SetWriteDeadline(options, 5000))
    if let user = address.user {
      try check(natsOptions_SetUserInfo(options, user.name, user.password))
    }
    if let file = address.credentialsFile {
      try check(natsOptions_SetUserCredentialsFromFiles(options, file, nil))
    }
    guard address.isSecure else { return }
    try check(natsOptions_SetSecure(options, true))
    if let file = address.authorityFile {
      try check(natsOptions_LoadCATrustedCertificates(options, file))
    }
    if let files = address.certificateFiles {
      try check(natsOptions_LoadCertificatesChain(options, files.chain, files.key))
    }
  }

  private static func setServers(_ options: OpaquePointer, _ servers: [String]) throws(NatsError) {
    let texts = servers.map { strdup($0) }
    defer { for text in texts { free(text) } }
    var pointers = texts.map { UnsafePointer($0) }
    try check(natsOptions_SetServers(options, &pointers, CInt(pointers.count)))
  }
}

private func check(_ status: natsStatus) throws(NatsError) {
  guard status != NATS_OK else { return }
  let general = String(cString: natsStatus_GetText(status))
  // libnats keeps the last error per thread, including the server's message.
  var last = NATS_OK
  let detail = nats_GetLastError(&last).map { String(cString: $0) } ?? ""
  let final = [NATS_CONNECTION_AUTH_FAILED, NATS_NOT_PERMITTED, NATS_SSL_ERROR, NATS_INVALID_ARG]
  throw NatsError(
    reason: last == status && !detail.isEmpty ? "\(general): \(detail)" : general,
    isFinal: final.contains(status))
}
