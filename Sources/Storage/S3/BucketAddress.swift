// Names a bucket, and derives the host and path of its requests.
import HTTPTransport
import Wire

/// `s3://BUCKET/PREFIX`. The prefix is optional, and is not percent-decoded.
package struct BucketURL: Sendable, Equatable, CustomStringConvertible {
  package let bucket: String
  /// Empty, or ends with a slash.
  package let prefix: String

  /// S3 allows keys of 1,024 bytes, and object names need the rest.
  package static let prefixBytesMax = 512

  package init?(_ text: String) {
    guard text.hasPrefix("s3://") else { return nil }
    var parts = text.dropFirst(5).split(separator: "/", omittingEmptySubsequences: false)
    if parts.count > 1, parts.last == "" { parts.removeLast() }
    bucket = String(parts[0])
    prefix = parts.dropFirst().map { "\($0)/" }.joined()
    guard (3...63).contains(bucket.utf8.count), prefix.utf8.count <= Self.prefixBytesMax,
      bucket.utf8.allSatisfy({ $0.isAlphanumeric || "-._".utf8.contains($0) }),
      prefix.utf8.allSatisfy({ $0 >= 32 && $0 != 127 && !"?#\\".utf8.contains($0) }),
      !parts.contains(where: { $0.isEmpty || $0 == "." || $0 == ".." })
    else { return nil }
  }

  package var description: String { String("s3://\(bucket)/\(prefix)".dropLast()) }
}

/// The scheme, host and port of an S3-compatible service.
package struct S3Endpoint: Sendable, Equatable, CustomStringConvertible {
  let scheme: String
  let host: String
  /// The host, and the port unless it is the scheme's default.
  let authority: String

  /// Returns nil for a URL with credentials, a path or a query.
  package init?(_ text: String) {
    guard let target = try? OutboundTarget(url: text), !text.contains("?"),
      text.split(separator: "/").count == 2
    else { return nil }
    scheme = target.isTLS ? "https" : "http"
    host = target.host.lowercased()
    let withPort = target.origin.dropFirst(scheme.count + 3)
    let defaultPort = target.isTLS ? ":443" : ":80"
    authority = String(withPort.dropLast(withPort.hasSuffix(defaultPort) ? defaultPort.count : 0))
  }

  package init(awsRegion region: String) {
    scheme = "https"
    host = "s3.\(region).amazonaws.com" + (region.hasPrefix("cn-") ? ".cn" : "")
    authority = host
  }

  package var isIPAddress: Bool { IPAddress(host) != nil }
  package var description: String { "\(scheme)://\(authority)" }
}

package struct BucketAddress: Sendable {
  package enum Style: String, Sendable, CaseIterable { case auto, path, virtual }

  package let url: BucketURL
  let endpoint: S3Endpoint
  package let region: String
  /// Whether the bucket's name is part of the host name instead of the path.
  let isVirtual: Bool

  /// The services that prefer or require virtual-hosted addressing.
  private static let virtualDomains = [
    ".amazonaws.com", ".amazonaws.com.cn", ".aliyuncs.com", ".myhuaweicloud.com",
  ]

  package init(_ url: BucketURL, endpoint: S3Endpoint, region: String, style: Style) {
    self.url = url
    self.endpoint = endpoint
    self.region = region
    // A wildcard certificate does not cover a name with dots.
    let isHostLabel = url.bucket.allSatisfy { $0.isLowercase || $0.isNumber || $0 == "-" }
    let prefersVirtual = Self.virtualDomains.contains { endpoint.host.hasSuffix($0) }
    isVirtual = style == .virtual || (style == .auto && isHostLabel && prefersVirtual)
  }

  var authority: String { (isVirtual ? url.bucket + "." : "") + endpoint.authority }

  /// Returns the encoded path of an object, or of the bucket itself if `name` is nil.
  func path(of name: String?) -> String {
    let root = isVirtual ? "" : "/" + url.bucket
    guard let name else { return isVirtual ? "/" : root }
    return root + "/" + (url.prefix + name).percentEncoded(keeping: "-._~/")
  }
}
