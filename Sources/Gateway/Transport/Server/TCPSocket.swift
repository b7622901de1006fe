// The system calls on a connection's socket that SwiftNIO's channel does not offer, or offers too slowly.
import Glibc
import NIOCore

/// Borrows the descriptor of an active channel. The channel owns it, so a value must not outlive the current call.
struct TCPSocket {
  let descriptor: NIOBSDSocket.Handle

  /// Returns the number of bytes that the kernel accepted. Errors count as 0 and are left for the channel to find.
  func send(_ buffer: ByteBuffer) -> Int {
    let sent = buffer.withUnsafeReadableBytes {
      Glibc.send(descriptor, $0.baseAddress, $0.count, CInt(MSG_NOSIGNAL))
    }
    return max(0, sent)
  }

  /// Whether the peer's FIN has arrived, even if the input before it is still unread.
  var hasPeerFinished: Bool {
    var request = pollfd(fd: descriptor, events: Self.pollRDHUP, revents: 0)
    return poll(&request, 1, 0) == 1
  }

  /// Bytes in the kernel's send buffer that the peer has not acknowledged.
  var unacknowledgedBytes: Int { queueLength(Self.siocOutQ) }

  /// Bytes in the kernel's send buffer that have not been transmitted yet.
  var untransmittedBytes: Int { queueLength(Self.siocOutQNSD) }

  /// Chooses between a reset and a FIN when the socket closes. The choice also holds if the process is killed.
  func setResetsOnClose(_ resets: Bool) {
    set(SOL_SOCKET, SO_LINGER, linger(l_onoff: resets ? 1 : 0, l_linger: 0))
  }

  /// Makes the socket unwritable while it holds more than `bytes` that have not been transmitted.
  func limitUntransmitted(to bytes: Int) {
    set(CInt(IPPROTO_TCP), Self.tcpNotSentLowWater, CInt(bytes))
  }

  /// Probes a silent peer after one minute and then every ten seconds. A dead peer is detected after two minutes.
  func enableKeepAlive() {
    for (option, value) in [(TCP_KEEPIDLE, CInt(60)), (TCP_KEEPINTVL, 10), (TCP_KEEPCNT, 6)] {
      set(CInt(IPPROTO_TCP), option, value)
    }
    set(SOL_SOCKET, SO_KEEPALIVE, CInt(1))
  }

  private func queueLength(_ request: UInt) -> Int {
    var bytes: CInt = 0
    return ioctl(descriptor, request, &bytes) == 0 ? Int(bytes) : 0
  }

  private func set<Value: BitwiseCopyable>(_ level: CInt, _ option: CInt, _ value: Value) {
    withUnsafeBytes(of: value) {
      _ = setsockopt(descriptor, level, option, $0.baseAddress, socklen_t($0.count))
    }
  }

  // Linux constants that Swift's Glibc module does not export.
  private static let pollRDHUP: Int16 = 0x2000
  private static let siocOutQ: UInt = 0x5411
  private static let siocOutQNSD: UInt = 0x894B
  private static let tcpNotSentLowWater: CInt = 25
}
