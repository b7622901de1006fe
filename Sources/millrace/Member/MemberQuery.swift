// Queries a running member with a single blocking HTTP request.
import Glibc
import Membership
import NIOCore
import Wire

/// The reason why a query failed.
struct QueryError: Error, CustomStringConvertible {
  var description: String
}

enum MemberQuery {
  private static let seconds = 5
  private static let bytesMax = 64 << 20

  /// Returns the keys of all alive or suspected members, according to the member at `address`.
  static func keys(at address: ListenAddress) throws(QueryError) -> KeyCheck {
    let text = try get("/members", from: address)
    guard let json = try? JSONValue.parse(text), let members = json["members"]?.asArray else {
      throw QueryError(description: "the response from \(address) is not from a Millrace member")
    }
    var known: [(id: String, keys: [KeyID])] = []
    for member in members {
      guard let id = member["id"]?.asString, let status = member["status"]?.asString,
        let keys = member["keys"]?.asArray
      else {
        throw QueryError(description: "the response from \(address) is not from a Millrace member")
      }
      guard ["alive", "suspect"].contains(status) else { continue }
      known.append((id, keys.compactMap { $0.asString.flatMap { KeyID(hexadecimal: $0) } }))
    }
    return KeyCheck(members: known)
  }

  /// Returns the body of a 200 response, and throws for any other status.
  private static func get(
    _ path: String, from address: ListenAddress
  ) throws(QueryError) -> ByteBuffer {
    func failure(_ what: String, _ code: CInt) -> QueryError {
      QueryError(description: "\(address): \(what): \(String(cString: strerror(code)))")
    }
    guard let target = try? address.resolved() else {
      throw QueryError(description: "cannot resolve host \(address.host)")
    }
    let family = target.protocol == .inet6 ? AF_INET6 : AF_INET
    let descriptor = socket(family, CInt(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
    guard descriptor >= 0 else { throw failure("socket", errno) }
    defer { close(descriptor) }
    var maxWait = timeval(tv_sec: seconds, tv_usec: 0)
    for option in [SO_RCVTIMEO, SO_SNDTIMEO] {
      setsockopt(descriptor, SOL_SOCKET, option, &maxWait, socklen_t(MemoryLayout<timeval>.size))
    }
    guard target.withSockAddr({ connect(descriptor, $0, socklen_t($1)) }) == 0 else {
      throw failure("cannot connect to a member", errno)
    }
    let request = Array("GET \(path) HTTP/1.0\r\nHost: \(address)\r\n\r\n".utf8)
    guard send(descriptor, request, request.count, CInt(MSG_NOSIGNAL)) == request.count
    else { throw failure("send", errno) }
    var response: [UInt8] = []
    var chunk = [UInt8](repeating: 0, count: 64 << 10)
    while true {
      let count = recv(descriptor, &chunk, chunk.count, 0)
      if count < 0, errno == EINTR { continue }
      guard count >= 0 else { throw failure("cannot read the response", errno) }
      if count == 0 { break }
      response += chunk[..<count]
      guard response.count <= bytesMax else { throw failure("the response is too large", EMSGSIZE) }
    }
    let lineEnd = Array("\r\n".utf8)
    let status = String(decoding: response.prefix { $0 != lineEnd[0] }, as: UTF8.self)
    guard status.contains(" 200 ") else {
      throw QueryError(description: "\(address) returned \(status)")
    }
    var position = 0
    while position + 4 <= response.count,
      Array(response[position..<(position + 4)]) != lineEnd + lineEnd
    {
      position += 1
    }
    return ByteBuffer(bytes: response.dropFirst(position + 4))
  }
}

extension KeyID {
  /// Parses the eight hexadecimal digits that `list` prints.
  init?(hexadecimal text: String) {
    guard text.utf8.count == 8, !text.hasPrefix("+"), let value = UInt32(text, radix: 16) else {
      return nil
    }
    self.init(value)
  }
}
