// Names the cause of a failed S3 request and the next step, and decides whether a retry can help.
import HTTPTransport
import StorageCore
import Wire

/// The failure of one attempt.
struct S3Failure: Error {
  enum Kind {
    case permanent, transient, throttled, missing
    /// The service no longer accepts the key, so a retry helps only with a new one.
    case staleKey
  }

  let kind: Kind
  let reason: String
  /// The status and the error code of the response, if there was one.
  let response: (status: Int, code: String)?

  init(_ kind: Kind, _ reason: String, response: (status: Int, code: String)? = nil) {
    self.kind = kind
    self.reason = reason
    self.response = response
  }
}

struct S3Diagnosis {
  let address: BucketAddress
  let credentials: S3Credentials
  /// The key that signed the request. Services quote it in their messages.
  let key: AccessKey
  let action: S3Request.Action

  private static let invalidTokenCodes = [
    "ExpiredToken", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired",
    "SecurityTokenExpired", "InvalidSecurityToken",
  ]

  func failure(of failure: OutboundFailure) -> S3Failure {
    let style = address.isVirtual ? ", or try --tier-addressing path" : ""
    guard failure.reason != .stopped else { return S3Failure(.permanent, failure.text) }
    // OpenSSL reports this when it reads an HTTP response as a TLS record.
    if failure.reason == .tls, failure.text.contains("wrong version number") {
      return S3Failure(
        .transient,
        "the endpoint \(address.endpoint) does not use TLS; correct the port in --tier-endpoint, "
          + "or use http:// if the network is trusted")
    }
    let settings = failure.reason == .tls ? "--tier-ca-file" : "the network"
    return S3Failure(
      .transient,
      "the endpoint \(address.endpoint) is unavailable (\(failure.text)); check \(settings) and "
        + "--tier-endpoint\(style)")
  }

  /// Returns nil if the response reports success. S3 can send an error document with status 200.
  func failure(of response: OutboundAnswer) -> S3Failure? {
    let isSuccess = (200...299).contains(response.status)
    guard !response.isCut else {
      return S3Failure(.permanent, "the response is larger than 1 GiB; check --tier-url")
    }
    // An object can contain any text, but is never stored as XML.
    if isSuccess, action == .get, response.headers["content-type"]?.contains("xml") != true {
      return nil
    }
    let document = XMLElement(content: response.body)
    if action == .list, document["ListAllMyBucketsResult"] != nil {
      return S3Failure(.permanent, wrongStyle)
    }
    let error = document["Error"]
    if isSuccess, error == nil { return nil }
    let code = quote(error?["Code"]?.text ?? "")
    let found = classify(code, error, response)
    let status = code.isEmpty ? "\(response.status)" : "\(response.status) \(code)"
    return S3Failure(
      found.kind, "\(found.reason) (HTTP \(status))", response: (response.status, code))
  }

  private func classify(_ code: String, _ error: XMLElement?, _ response: OutboundAnswer)
    -> S3Failure
  {
    let message = quote(error?["Message"]?.text ?? "no message")
    if let reason = wrongRegion(code, error, response) ?? wrongSetting(code, message, response) {
      let isStale = code == "InvalidAccessKeyId" || Self.invalidTokenCodes.contains(code)
      return S3Failure(isStale ? .staleKey : .permanent, reason)
    }
    switch (response.status, code) {
    case (404, "NoSuchKey"): return S3Failure(.missing, "the object is missing")
    case (404, "NoSuchVersion"): return S3Failure(.missing, "the version is missing")
    case (501, _): return S3Failure(.permanent, "the service does not support this request")
    case (429, _), (_, "SlowDown"), (_, "SlowDownRead"), (_, "SlowDownWrite"):
      return S3Failure(.throttled, "the service is throttling requests; check its rate limits")
    case (200...299, _), (408, _), (409, _), (500..., _), (_, "RequestTimeout"), (_, "BadDigest"),
      (_, "IncompleteBody"):
      return S3Failure(.transient, "the service failed with \"\(message)\"; check its status")
    case (416, _): return .shortObject
    case (_, ""): return S3Failure(.permanent, "the response is not from S3; check --tier-endpoint")
    default: return S3Failure(.permanent, "the service rejected the request: \"\(message)\"")
    }
  }

  /// Redirects are never followed, so that data goes only to the configured endpoint.
  private func wrongRegion(_ code: String, _ error: XMLElement?, _ response: OutboundAnswer)
    -> String?
  {
    let isRedirect = (300...399).contains(response.status)
    let codes = [
      "AuthorizationHeaderMalformed", "InvalidRegion", "IllegalLocationConstraintException",
    ]
    guard isRedirect || codes.contains(code) else { return nil }
    if let region = response.headers["x-amz-bucket-region"] ?? error?["Region"]?.text,
      !region.isEmpty, region != address.region
    {
      return "the bucket is not in the region \(address.region); set --tier-region "
        + "\(quote(region)), and any --tier-endpoint to match"
    }
    guard isRedirect else {
      return "the region \(address.region) or the access key ID is invalid; check --tier-region "
        + "and \(credentials.source)"
    }
    let target = error?["Endpoint"]?.text.map { " to \(quote($0))" } ?? ""
    return "the endpoint redirects requests\(target); check --tier-endpoint and --tier-region"
  }

  private func wrongSetting(_ code: String, _ message: String, _ response: OutboundAnswer)
    -> String?
  {
    switch code {
    case "RequestTimeTooSkewed":
      "this machine's clock shows \(RFC3339.text(SystemTime().now)), but the service's shows "
        + "\(quote(response.headers["date"] ?? "another time")); synchronize the clocks"
    case "InvalidAccessKeyId":
      "the credentials have an unknown access key ID; check \(credentials.source)"
    case "SignatureDoesNotMatch":
      "the credentials have the wrong secret key, or a proxy changed the request; check "
        + credentials.source
    case _ where Self.invalidTokenCodes.contains(code):
      "the credentials have an expired or invalid session token; renew \(credentials.source)"
    case "NoSuchBucket", "InvalidBucketName":
      "the bucket does not exist at \(address.endpoint); create it, or check --tier-url"
    case "SecondLevelDomainForbidden", "VirtualHostDomainRequired", "PathStyleDomainForbidden":
      wrongStyle
    case "NoSuchKey" where action == .list || action == .put: wrongStyle
    case "AccessDenied":
      "permission was denied with \"\(message)\"; allow \(action.rawValue) for these credentials"
    default: nil
    }
  }

  private var wrongStyle: String {
    "the addressing style does not suit the endpoint; set --tier-addressing "
      + "\(address.isVirtual ? "path" : "virtual"), and omit the bucket from --tier-endpoint"
  }

  /// Makes text from a response safe to log.
  private func quote(_ text: String) -> String {
    let redacted = key.redact(String(text.prefix(16 << 10)))
    return String(decoding: redacted.utf8.prefix(300).map { max($0, 32) }, as: UTF8.self)
  }
}

extension S3Failure {
  static let shortObject = S3Failure(
    .permanent, "the object is shorter than expected; run `millrace verify`")

  /// A response that reports success, but is not what was requested.
  static func invalid(_ what: String) -> S3Failure {
    S3Failure(.transient, "\(what); check that --tier-endpoint is an S3 API, and check any proxy")
  }
}
