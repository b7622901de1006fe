// Builds the requests that obtain the temporary credentials of an AWS role, and decodes their responses.
import HTTPTransport
import NIOCore
import Wire

/// A service that issues temporary credentials. Messages name only its origin and error codes, because a path or a
/// response can contain secrets.
package struct RoleSource: Sendable {
  enum Step {
    case send(OutboundRequest)
    case finished(AccessKey, expiration: Timestamp)
  }

  private enum Kind {
    case instance
    case container(token: String?, tokenFile: String?)
    case webIdentity(role: String, session: String, tokenFile: String)
  }

  private let kind: Kind
  private let target: OutboundTarget

  /// The hosts of the ECS and EKS agents. Other hosts receive the authorization token only over TLS.
  private static let agents = [
    "127.0.0.0/8", "::1/128", "169.254.170.2/32", "169.254.170.23/32", "fd00:ec2::23/128",
  ].compactMap { AddressRange($0) }

  // MARK: - Configuration

  /// The role of an EC2 instance, through IMDSv2.
  package static func instance(_ environment: [String: String]) throws(CredentialsError)
    -> RoleSource
  {
    guard environment["AWS_EC2_METADATA_DISABLED"]?.lowercased() != "true" else {
      throw CredentialsError(reason: "AWS_EC2_METADATA_DISABLED forbids --tier-instance-role")
    }
    let variable = "AWS_EC2_METADATA_SERVICE_ENDPOINT"
    let isIPv6 = environment["\(variable)_MODE"]?.lowercased() == "ipv6"
    let url =
      environment[variable] ?? (isIPv6 ? "http://[fd00:ec2::254]" : "http://169.254.169.254")
    return RoleSource(kind: .instance, target: try parse(url, from: variable))
  }

  /// The role of an ECS task or of EKS Pod Identity. Returns nil if the environment names none.
  package static func container(_ environment: [String: String]) throws(CredentialsError)
    -> RoleSource?
  {
    let relative = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"
    let full = "AWS_CONTAINER_CREDENTIALS_FULL_URI"
    let variable = environment[relative] == nil ? full : relative
    guard let text = environment[variable] else { return nil }
    guard variable == full || text.hasPrefix("/") else {
      throw CredentialsError(reason: "\(relative) must start with a slash")
    }
    let target = try parse(variable == full ? text : "http://169.254.170.2" + text, from: variable)
    let isAgent = IPAddress(target.host).map { host in agents.contains { $0.contains(host) } }
    guard target.isTLS || isAgent == true || target.host == "localhost" else {
      throw CredentialsError(
        reason: "\(full) must use https, a loopback address, or the ECS or EKS agent's address")
    }
    let kind = Kind.container(
      token: environment["AWS_CONTAINER_AUTHORIZATION_TOKEN"],
      tokenFile: environment["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"])
    return RoleSource(kind: kind, target: target)
  }

  /// The role that STS grants for an OpenID Connect token, as with IRSA. Returns nil if the environment names none.
  package static func webIdentity(_ environment: [String: String], region: String)
    throws(CredentialsError) -> RoleSource?
  {
    guard let file = environment["AWS_WEB_IDENTITY_TOKEN_FILE"] else { return nil }
    guard let role = environment["AWS_ROLE_ARN"] else {
      throw CredentialsError(reason: "AWS_WEB_IDENTITY_TOKEN_FILE also requires AWS_ROLE_ARN")
    }
    let variable =
      environment["AWS_ENDPOINT_URL_STS"] == nil ? "AWS_ENDPOINT_URL" : "AWS_ENDPOINT_URL_STS"
    let regional = "https://sts.\(region).amazonaws.com" + (region.hasPrefix("cn-") ? ".cn" : "")
    let session = environment["AWS_ROLE_SESSION_NAME"] ?? "millrace"
    return RoleSource(
      kind: .webIdentity(role: role, session: session, tokenFile: file),
      target: try parse(environment[variable] ?? regional, from: variable))
  }

  private static func parse(_ url: String, from variable: String) throws(CredentialsError)
    -> OutboundTarget
  {
    do throws(OutboundURLError) {
      return try OutboundTarget(url: url)
    } catch {
      throw CredentialsError(reason: "\(variable): \(error.reason)")
    }
  }

  var name: String {
    switch kind {
    case .instance: "the instance metadata service at \(target.origin)"
    case .container: "the container credentials endpoint at \(target.origin)"
    case .webIdentity: "STS at \(target.origin)"
    }
  }

  // MARK: - Requests

  /// Returns the next request or the result. Token files are read each time, because Kubernetes rotates them.
  /// - Parameter bodies: The successful responses to the earlier steps.
  func step(after bodies: [ByteBuffer]) throws(CredentialsError) -> Step {
    switch kind {
    case .instance: return try instanceStep(after: bodies)
    case .container(let token, let file):
      if let body = bodies.first { return try Self.decodeJSON(body) }
      var headers: [String: String] = [:]
      headers["authorization"] = token
      if let file {
        headers["authorization"] = try Self.token(
          in: file, from: "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
      }
      return Self.send("GET", target, headers, seconds: 5)
    case .webIdentity(let role, let session, let file):
      if let body = bodies.first {
        let document = XMLElement(content: body)["Credentials"]
        return try Self.decode(tokenName: "SessionToken") { document?[$0]?.text }
      }
      let token = try Self.token(in: file, from: "AWS_WEB_IDENTITY_TOKEN_FILE")
      let fields: [(name: String, value: String)] = [
        ("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15"), ("RoleArn", role),
        ("RoleSessionName", session), ("WebIdentityToken", token),
      ]
      let form = fields.map { "\($0.name)=\($0.value.percentEncoded(keeping: "-._~"))" }
      return Self.send(
        "POST", target, ["content-type": "application/x-www-form-urlencoded"],
        body: form.joined(separator: "&"), seconds: 5)
    }
  }

  /// Requests a session token, then the role's name, and then its credentials. There is no fallback to IMDSv1.
  private func instanceStep(after bodies: [ByteBuffer]) throws(CredentialsError) -> Step {
    if bodies.count == 3 { return try Self.decodeJSON(bodies[2]) }
    let texts = bodies.map { String(buffer: $0).withoutOuterWhitespace }
    var path = "/latest/api/token"
    var headers = ["x-aws-ec2-metadata-token-ttl-seconds": "60"]
    if let session = texts.first {
      let role = texts.count == 2 ? texts[1].percentEncoded(keeping: "+=,.@_-") : ""
      path = "/latest/meta-data/iam/security-credentials/" + role
      headers = ["x-aws-ec2-metadata-token": session]
    }
    guard !texts.contains(""), let url = try? OutboundTarget(url: target.origin + path) else {
      throw CredentialsError(reason: "the response has no session token or no valid role name")
    }
    return Self.send(texts.isEmpty ? "PUT" : "GET", url, headers, seconds: 2)
  }

  /// The timeouts of all steps together stay below the deadline of a read from the bucket.
  private static func send(
    _ method: String, _ target: OutboundTarget, _ fields: [String: String], body: String = "",
    seconds: Int
  ) -> Step {
    var headers = OutboundHeaders()
    for (name, value) in fields { headers.add(name, value) }
    var request = OutboundRequest(
      to: target, headers: headers, body: ByteBuffer(string: body), timeout: .seconds(seconds))
    request.method = method
    return .send(request)
  }

  private static func token(in path: String, from variable: String) throws(CredentialsError)
    -> String
  {
    let token: String
    do throws(CredentialsError) {
      token = try S3Credentials.text(ofFile: path).withoutOuterWhitespace
    } catch {
      throw CredentialsError(reason: "cannot read \(variable): \(error.reason)")
    }
    guard !token.isEmpty else { throw CredentialsError(reason: "\(variable) names an empty file") }
    return token
  }

  // MARK: - Responses

  private static func decodeJSON(_ body: ByteBuffer) throws(CredentialsError) -> Step {
    let document = try? JSONValue.parse(String(buffer: body))
    if let code = errorCode(document?["Code"]?.asString), code != "Success" {
      throw CredentialsError(reason: "the service reports \(code); check the role's trust policy")
    }
    return try decode(tokenName: "Token") { document?[$0]?.asString }
  }

  private static func decode(tokenName: String, lookUp: (String) -> String?)
    throws(CredentialsError) -> Step
  {
    guard let key = try? AccessKey(["AccessKeyId", "SecretAccessKey", tokenName], lookUp: lookUp),
      let expiration = RFC3339.parse(lookUp("Expiration")?.withoutOuterWhitespace ?? "")
    else {
      throw CredentialsError(
        reason: "the response lacks AccessKeyId, SecretAccessKey or Expiration; check the endpoint")
    }
    return .finished(key, expiration: expiration)
  }

  /// Returns `text` if it looks like the name of an error, so that it is safe to log.
  private static func errorCode(_ text: String?) -> String? {
    guard let text, (1...64).contains(text.count), text.allSatisfy({ $0.isASCII && $0.isLetter })
    else { return nil }
    return text
  }

  func failure(of failure: OutboundFailure) -> S3Failure {
    guard failure.reason != .stopped else { return S3Failure(.permanent, failure.text) }
    let advice =
      switch kind {
      case .instance: "check that the service is enabled, and allow two hops for a container"
      case .container: "check that the ECS agent or the EKS Pod Identity agent is running"
      case .webIdentity: "check the network and AWS_ENDPOINT_URL_STS"
      }
    return S3Failure(.transient, "\(failure.text); \(advice)")
  }

  /// Returns nil if the response reports success.
  func failure(of response: OutboundAnswer) -> S3Failure? {
    guard response.status != 200 else { return nil }
    let code = Self.errorCode(XMLElement(content: response.body)["Code"]?.text)
    let status = "HTTP \(response.status)" + (code.map { " \($0)" } ?? "")
    if response.status >= 500 || response.status == 429 || code == "Throttling"
      || code == "IDPCommunicationError"
    {
      return S3Failure(.transient, "the service failed (\(status)); check its status")
    }
    let advice =
      switch kind {
      case .instance: "check that the instance has a role, and that IMDSv2 is enabled"
      case .container: "check the role of the task or pod, and the authorization token"
      case .webIdentity:
        "check AWS_ROLE_ARN, the role's trust policy, and AWS_WEB_IDENTITY_TOKEN_FILE"
      }
    return S3Failure(.permanent, "the request was rejected (\(status)); \(advice)")
  }
}
