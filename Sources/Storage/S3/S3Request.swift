// Turns an S3 operation into an HTTP request with an AWS Signature Version 4.
import HTTPTransport
import NIOCore
import Wire

/// libcurl's own signing is not used, because version 7.88 signs many valid requests incorrectly.
struct S3Request: Sendable {
  /// The raw value is the permission that the operation requires.
  enum Action: String {
    case get = "s3:GetObject"
    case list = "s3:ListBucket"
    case put = "s3:PutObject"
    case delete = "s3:DeleteObject"
    case listVersions = "s3:ListBucketVersions"
    case deleteVersion = "s3:DeleteObjectVersion"

    var method: String {
      switch self {
      case .get, .list, .listVersions: "GET"
      case .put: "PUT"
      case .delete, .deleteVersion: "DELETE"
      }
    }
  }

  let action: Action
  /// Nil for a listing.
  var name: String?
  var query: [String: String] = [:]
  /// The names are in lower case. All of these headers are signed.
  var headers: [String: String] = [:]
  var body = ByteBuffer()

  private static let payloadHeader = "x-amz-content-sha256"

  var hasChecksum: Bool { headers[Self.payloadHeader] != nil }

  /// Hashes the body, once for all attempts. The signature covers Content-MD5, which more services verify than the
  /// SHA-256, so the body needs no second hash.
  mutating func addChecksum() {
    if action == .put, let digest = body.withUnsafeReadableBytes({ Digest.md5($0) }) {
      headers["content-md5"] = digest.withUnsafeBytes { Base64.encode($0) }
      headers[Self.payloadHeader] = "UNSIGNED-PAYLOAD"
    } else {
      headers[Self.payloadHeader] = Self.hex(body.withUnsafeReadableBytes { Digest.sha256($0) })
    }
  }

  func signed(
    for address: BucketAddress, with key: AccessKey, at now: Timestamp, timeout: Duration
  ) throws(OutboundURLError) -> OutboundRequest {
    guard let payloadHash = headers[Self.payloadHeader] else {
      preconditionFailure("the checksum is added before signing")
    }
    let time = String(RFC3339.text(now).prefix(19)).filter { $0 != "-" && $0 != ":" } + "Z"
    var fields = headers
    fields["host"] = address.authority
    fields["x-amz-date"] = time
    fields["x-amz-security-token"] = key.sessionToken
    let sorted = fields.sorted { $0.key < $1.key }
    let names = sorted.map(\.key).joined(separator: ";")
    let lines = sorted.map { "\($0.key):\($0.value)\n" }.joined()
    let path = address.path(of: name)
    let parameters = query.sorted { $0.key < $1.key }
      .map { "\($0.key)=\($0.value.percentEncoded(keeping: "-._~"))" }.joined(separator: "&")
    let canonical = [action.method, path, parameters, lines, names, payloadHash]
      .joined(separator: "\n")
    let digest = Self.hex(Array(canonical.utf8).withUnsafeBytes { Digest.sha256($0) })
    let scopeParts = [String(time.prefix(8)), address.region, "s3", "aws4_request"]
    let scope = scopeParts.joined(separator: "/")
    // The parts of the scope derive the signing key, and the last step signs.
    var code = Array("AWS4\(key.secret)".utf8)
    for message in scopeParts + ["AWS4-HMAC-SHA256\n\(time)\n\(scope)\n\(digest)"] {
      code = HMACKey.code(of: Array(message.utf8), key: code, digest: "sha256")
    }
    var sent = OutboundHeaders()
    for (name, value) in sorted { sent.add(name, value) }
    sent.add(
      "authorization",
      "AWS4-HMAC-SHA256 Credential=\(key.id)/\(scope), SignedHeaders=\(names), "
        + "Signature=\(Self.hex(code))")
    let url = "\(address.endpoint.scheme)://\(address.authority)\(path)"
    // A continuation token can be longer than a webhook's whole URL.
    let target = try OutboundTarget(
      url: parameters.isEmpty ? url : "\(url)?\(parameters)", bytesMax: 16 << 10)
    var request = OutboundRequest(to: target, headers: sent, body: body, timeout: timeout)
    request.method = action.method
    return request
  }

  private static func hex(_ bytes: [UInt8]) -> String {
    bytes.map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }.joined()
  }
}
