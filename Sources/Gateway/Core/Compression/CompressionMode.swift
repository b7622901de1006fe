// Decides which clients get compressed responses, and writes the headers that caches need for them.
import NIOCore

/// The value of the `compression` setting.
package enum CompressionMode: String, CaseIterable, Sendable {
  /// Compresses except for direct clients on loopback, where compression takes longer than the transfer that it saves.
  case auto
  case always
  case off

  /// Returns the coding for the response to a client's request, or nil for none.
  func coding(for offer: CompressionOffer, from address: SocketAddress?) -> ContentCoding? {
    switch self {
    case .auto: offer.isProxied || address?.isLoopback == false ? offer.coding : nil
    case .always: offer.coding
    case .off: nil
    }
  }
}

/// The parts of a request's headers that decide about compression.
struct CompressionOffer: Sendable {
  let coding: ContentCoding
  /// Whether a reverse proxy sent the request. The proxy may be on loopback while its client is not.
  let isProxied: Bool

  private static let proxyHeaders: Set = [
    "forwarded", "via", "x-forwarded-for", "x-forwarded-proto", "x-real-ip",
  ]

  /// Returns nil if the client does not ask for a supported coding.
  init?(_ headers: Headers) {
    guard let coding = AcceptEncoding(headers).preferred else { return nil }
    self.coding = coding
    isProxied = headers.fields.contains { Self.proxyHeaders.contains($0.name) }
  }
}

extension Headers {
  /// Adds `Accept-Encoding` to `Vary`, and merges all values into one field because some caches read only one.
  mutating func varyByEncoding() {
    var value = ""
    fields.removeAll { field in
      guard field.name == "vary" else { return false }
      value += field.value
      value += ", "
      return true
    }
    value += "Accept-Encoding"
    fields.append(("vary", value))
  }

  /// Marks the ETag as weak, because a strong one must not stand for several codings (RFC 9110 §8.8.3.3).
  mutating func weakenETag() {
    guard let index = fields.firstIndex(where: { $0.name == "etag" }),
      !fields[index].value.hasPrefix("W/")
    else { return }
    fields[index].value = "W/" + fields[index].value
  }
}
