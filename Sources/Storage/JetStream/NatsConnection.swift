// The client library of NATS behind one small door: publish, hear what comes to one inbox, know when it is cut off.
//
// Nothing else of libnats is used, and nobody else calls it, so that a client of another make can take its place.
import CNats
import Glibc
import NIOCore
import Synchronization
import Wire

struct NatsFault: Error, Sendable {
  var reason: String
  /// The same again will not do: who logs in is refused, or a file is not what it should be.
  var isFinal = false
}

/// Hears of a connection; called on the library's threads.
protocol NatsConnectionDelegate: AnyObject, Sendable {
  /// What was on its way is lost, or its answer is.
  func disconnected()
  func connectedAgain()
  /// The library has given it up, or was told to.
  func closed()
}

/// A message that came; it goes when the one who hears of it returns.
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

  /// A code as in HTTP, which a message of the servers' own may carry in place of content.
  var status: Int? { header("Status").flatMap { Int($0) } }

  /// A copy.
  var payload: ByteBuffer {
    let count = Int(natsMsg_GetDataLength(pointer))
    guard count > 0, let bytes = natsMsg_GetData(pointer) else { return ByteBuffer() }
    return ByteBuffer(bytes: UnsafeRawBufferPointer(start: bytes, count: count))
  }
}

/// One connection to some server of a cluster, made anew as often as it breaks.
///
/// `@unchecked`: owns a connection's pointer, which libnats guards by locks of its own.
final class NatsConnection: @unchecked Sendable {
  /// Called on a thread of the library's: it may only copy and hand over.
  typealias Receive = @Sendable (borrowing NatsMessage) -> Void

  /// Before 3.6 (Debian 12 has 3.4) libnats crashes when a subscription's memory goes in the moment in which its reader
  /// has a message for it in hand (nats.c #637). So it stays until so many others have ended.
  private static let endedMax = 64

  private let connection: OpaquePointer
  private let link: NatsLink
  private let ended = Mutex<[NatsSubscription.Pointer]>([])

  /// Connects; blocks for some seconds at most. The delegate is kept until `close`.
  init(_ address: NatsAddress, name: String, _ delegate: any NatsConnectionDelegate)
    throws(NatsFault)
  {
    link = NatsLink(delegate)
    connection = try Self.connect(address, name: name, link)
  }

  deinit {
    // Its reader has ended behind this.
    natsConnection_Close(connection)
    for subscription in ended.withLock({ $0 }) { natsSubscription_Destroy(subscription.value) }
    natsConnection_Destroy(connection)
  }

  /// Nothing more comes to it.
  fileprivate func end(_ subscription: NatsSubscription.Pointer) {
    natsSubscription_Unsubscribe(subscription.value)
    let oldest = ended.withLock { ended in
      ended.append(subscription)
      return ended.count > Self.endedMax ? ended.removeFirst() : nil
    }
    if let oldest { natsSubscription_Destroy(oldest.value) }
  }

  /// Nothing is heard any more, soon.
  func close() { natsConnection_Close(connection) }

  /// As far as was heard. The library would say so itself, but holds its lock for seconds while it looks for a server,
  /// and event loops ask.
  var isConnected: Bool { link.isUp.load(ordering: .relaxed) }

  /// The largest message that the server takes, in bytes with its headers.
  var messageBytesMax: Int { Int(natsConnection_GetMaxPayload(connection)) }

  /// Hands a message to the connection. That it was sent, or arrived, is not said.
  /// - Parameter payload: the parts of it, one behind another; copied once here.
  func publish(
    _ payload: [ByteBuffer], to subject: String, replyTo reply: String?,
    headers: [(name: String, value: String)] = []
  ) throws(NatsFault) {
    // The library would keep it, and send it when nobody expects it any more.
    guard isConnected else { throw NatsFault(reason: "there is no connection to NATS") }
    let count = payload.reduce(0) { $0 + $1.readableBytes }
    guard let length = CInt(exactly: count) else {
      throw NatsFault(reason: "a message of \(count) bytes is too large")
    }
    var created: OpaquePointer?
    // Without data the library leaves room for it.
    try check(natsMsg_Create(&created, subject, reply, nil, length))
    guard let message = created else { throw NatsFault(reason: "out of memory") }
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
  /// To be called before anything else here: the library is not linked.
  static func loadLibrary() throws(NatsFault) {
    guard let complaint = millrace_load_nats() else { return }
    throw NatsFault(reason: String(cString: complaint), isFinal: true)
  }

  /// A subject that nobody else uses, for answers.
  static func makeInbox() throws(NatsFault) -> String {
    var text: UnsafeMutablePointer<natsInbox>?
    try check(natsInbox_Create(&text))
    defer { natsInbox_Destroy(text) }
    return String(cString: text!)
  }

  /// Hears what comes to `subject`, in order, also after the connection was made anew.
  func subscribe(to subject: String, _ receive: @escaping Receive) throws(NatsFault)
    -> NatsSubscription
  {
    let listener = NatsListener(receive).retained
    var subscription: OpaquePointer?
    do throws(NatsFault) {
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
    let made = NatsSubscription(subscription!, of: self)
    try check(
      natsSubscription_SetOnCompleteCB(
        subscription, { NatsListener<Receive>.release($0) }, listener))
    // What comes was asked for, with its size; dropping some would only make us ask again.
    try check(natsSubscription_SetPendingLimits(subscription, -1, -1))
    return made
  }

  /// Asks and waits for the answers: `answersMax` of them, or as many as come within `time`. Blocks.
  func ask(
    _ subject: String, _ payload: ByteBuffer = ByteBuffer(), answersMax: Int = 1,
    within time: Duration
  ) throws(NatsFault) -> [Answer] {
    var answers: [Answer] = []
    try ask(subject, payload, within: time) { answer in
      answers.append(answer)
      return answers.count < answersMax ? time : .zero
    }
    return answers
  }

  typealias Answer = (status: Int?, payload: ByteBuffer)

  /// Asks many, and waits within `time` for their answers. Blocks.
  /// - Parameter receive: takes an answer, and says how much longer others are waited for at most.
  func ask(
    _ subject: String, _ payload: ByteBuffer, within time: Duration,
    receive: (Answer) -> Duration
  ) throws(NatsFault) {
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

/// Whether a connection is up, as far as was heard.
private final class NatsLink: NatsConnectionDelegate {
  let isUp = Atomic<Bool>(true)
  private let delegate: any NatsConnectionDelegate
  init(_ delegate: any NatsConnectionDelegate) { self.delegate = delegate }

  func disconnected() {
    isUp.store(false, ordering: .relaxed)
    delegate.disconnected()
  }
  func connectedAgain() {
    isUp.store(true, ordering: .relaxed)
    delegate.connectedAgain()
  }
  func closed() {
    isUp.store(false, ordering: .relaxed)
    delegate.closed()
  }
}

/// Ends when it is let go of.
final class NatsSubscription: Sendable {
  /// `@unchecked`: libnats guards what is there by locks of its own.
  fileprivate struct Pointer: @unchecked Sendable { var value: OpaquePointer }

  private let pointer: Pointer
  private let connection: NatsConnection

  fileprivate init(_ pointer: OpaquePointer, of connection: NatsConnection) {
    self.pointer = Pointer(value: pointer)
    self.connection = connection
  }

  deinit { connection.end(pointer) }

  /// Waits for `milliseconds` at most; only where nobody is called with what comes.
  fileprivate func next(_ message: inout OpaquePointer?, within milliseconds: Int64) -> natsStatus {
    natsSubscription_NextMsg(&message, pointer.value, milliseconds)
  }
}

/// What libnats holds of one who listens, until it says that it needs it no more.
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
  ) throws(NatsFault) -> OpaquePointer {
    var made: OpaquePointer?
    try check(natsOptions_Create(&made))
    let options = made!
    defer { natsOptions_Destroy(options) }
    try set(options, address, name: name)
    let listener = DelegateListener(delegate).retained
    var connection: OpaquePointer?
    do throws(NatsFault) {
      try check(
        natsOptions_SetDisconnectedCB(
          options, { DelegateListener.at($1).listener.disconnected() }, listener))
      try check(
        natsOptions_SetReconnectedCB(
          options, { DelegateListener.at($1).listener.connectedAgain() }, listener))
      try check(
        natsOptions_SetClosedCB(
          options,
          {
            DelegateListener.at($1).listener.closed()
            DelegateListener.release($1)
          }, listener))
      var status = natsConnection_Connect(&connection, options)
      // libnats 3.4 signs one in some hundred logins so that the server refuses it, though the key is right.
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
    throws(NatsFault)
  {
    try check(natsOptions_SetName(options, name))
    try setServers(options, address.servers)
    // Without it each message waits for a millisecond, in case that another one comes.
    try check(natsOptions_SetSendAsap(options, true))
    try check(natsOptions_SetTimeout(options, 3000))
    try check(natsOptions_SetMaxReconnect(options, -1))
    try check(natsOptions_SetReconnectWait(options, 200))
    try check(natsOptions_SetReconnectJitter(options, 100, 300))
    // A server that hangs, or a cut cable, is found out in 6 seconds.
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

  private static func setServers(_ options: OpaquePointer, _ servers: [String]) throws(NatsFault) {
    let texts = servers.map { strdup($0) }
    defer { for text in texts { free(text) } }
    var pointers = texts.map { UnsafePointer($0) }
    try check(natsOptions_SetServers(options, &pointers, CInt(pointers.count)))
  }
}

private func check(_ status: natsStatus) throws(NatsFault) {
  guard status != NATS_OK else { return }
  let general = String(cString: natsStatus_GetText(status))
  // The library keeps the last error of each thread, with what the server said.
  var last = NATS_OK
  let detail = nats_GetLastError(&last).map { String(cString: $0) } ?? ""
  let final = [NATS_CONNECTION_AUTH_FAILED, NATS_NOT_PERMITTED, NATS_SSL_ERROR, NATS_INVALID_ARG]
  throw NatsFault(
    reason: last == status && !detail.isEmpty ? "\(general): \(detail)" : general,
    isFinal: final.contains(status))
}
