// Declares the settings of the bucket that holds tiered records, and creates its client.
import ArgumentParser
import Engine
import Gateway
import Glibc
import S3
import Wire

struct TierSettings: Sendable, Equatable {
  @Declared(
    .value(
      "tier-url", "s3://BUCKET/PREFIX", "Bucket and prefix for the records of tiered streams.",
      \.tier.url, read: { text throws(Setting.Rejection) in try TierSettings.url(text) },
      show: { $0.tier.url.map { .string($0.description) } }))
  var url: BucketURL? = nil
  @Declared(
    .value(
      "tier-endpoint", "URL",
      "URL of the S3 API. Defaults to AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or Amazon S3.",
      \.tier.endpoint, read: { text throws(Setting.Rejection) in try TierSettings.endpoint(text) },
      show: { $0.tier.endpoint.map { .string($0.description) } }))
  var endpoint: S3Endpoint? = nil
  @Declared(
    .value(
      "tier-region", "REGION",
      "Region of the bucket. Defaults to AWS_REGION, AWS_DEFAULT_REGION, or us-east-1.",
      \.tier.region, read: { text throws(Setting.Rejection) in try TierSettings.region(text) },
      show: { $0.tier.region.map(JSONValue.string) }))
  var region: String? = nil
  @Declared(
    .choice(
      "tier-addressing",
      """
      Whether requests name the bucket in the path or in the host name (virtual). With auto, only \
      AWS, Alibaba Cloud and Huawei Cloud use the host name.
      """,
      \.tier.addressing))
  var addressing: BucketAddress.Style = .auto
  @Declared(
    .path(
      "tier-credentials-file",
      """
      AWS credentials file, or the JSON output of a credential_process. Reloaded when it changes. \
      Defaults to the AWS_… variables for access keys, a web identity or container credentials.
      """,
      \.tier.credentialsFile))
  var credentialsFile: String? = nil
  @Declared(
    .toggle(
      "tier-instance-role",
      "Get the bucket's credentials from the EC2 instance metadata service (IMDSv2).",
      \.tier.usesInstanceRole))
  var usesInstanceRole: Bool = false
  @Declared(
    .path(
      "tier-ca-file", "Additional CA certificates (PEM) to trust for the bucket.", \.tier.caFile))
  var caFile: String? = nil
  @Declared(
    .path(
      "tier-key-file",
      "File with the key (32 bytes in Base64) that encrypts catalog snapshots in the bucket.",
      \.tier.keyFile))
  var keyFile: String? = nil
  @Declared(
    .toggle(
      "tier-take-over",
      """
      Make a restored or copied store the owner of the bucket, and fence the former store, which \
      must have stopped. Needed for one start only.
      """,
      \.tier.takeOver))
  var takeOver: Bool = false
  @Declared(
    .toggle(
      "tier-take-over-force",
      "Take over the bucket even if the former store is running, or if this store is fenced.",
      \.tier.takeOverByForce))
  var takeOverByForce: Bool = false
  @Declared(
    .list(
      "tier-discard-uploads", "STORE,…",
      "Delete the records that these former stores uploaded after the backup that was restored.",
      \.tier.discardedStores
    ) { store throws(Setting.Rejection) in
      if store.count != 16 || !store.allSatisfy(\.isHexDigit) {
        throw Setting.Rejection(
          reason: "\"\(store)\" is not a valid store ID",
          hint: "Use the 16 hexadecimal digits from the problem uploads_unrecovered.")
      }
    })
  var discardedStores: [String] = []
  @Declared(
    .bytes(
      "tier-object-size", "Uncompressed size at which a shard's waiting records are uploaded.",
      \.tier.objectBytes, in: 64 << 10...256 << 20))
  var objectBytes: Int = TierSettings.defaults.objectBytes
  @Declared(
    .duration(
      "tier-upload-interval", "Maximum time that a record waits to be uploaded.",
      \.tier.uploadInterval, in: .milliseconds(10) ... .seconds(7 * 86_400)))
  var uploadInterval: Duration = TierSettings.defaults.uploadInterval
  @Declared(
    .duration(
      "tier-delete-after", "How long unused objects are kept, so that backups can still read them.",
      \.tier.deleteAfter, in: .zero ... .seconds(365 * 86_400)))
  var deleteAfter: Duration = TierSettings.defaults.deleteAfter
  @Declared(
    .bytes(
      "tier-cache-size", "Memory for caching records that were read from the bucket.",
      \.tier.cacheBytes, in: 0...64 << 30))
  var cacheBytes: Int = TierSettings.defaults.cacheBytes
  @Declared(
    .duration(
      "tier-snapshot-interval", "How often a snapshot of the catalog is stored in the bucket.",
      \.tier.snapshotInterval, in: .milliseconds(100) ... .seconds(86_400)))
  var snapshotInterval: Duration = .seconds(300)

  private static let defaults = TierOptions(storeID: "")

  // Rejections do not repeat a URL, because it can contain a password.
  private static func url(_ text: String) throws(Setting.Rejection) -> BucketURL {
    if let url = BucketURL(text) { return url }
    throw Setting.Rejection(
      reason: "the value is not a valid bucket URL",
      hint: """
        Use s3://BUCKET or s3://BUCKET/PREFIX, with a prefix of at most \
        \(BucketURL.prefixBytesMax) bytes. Set the service's address with --tier-endpoint.
        """)
  }

  private static func endpoint(_ text: String) throws(Setting.Rejection) -> S3Endpoint {
    if let endpoint = S3Endpoint(text) { return endpoint }
    throw Setting.Rejection(
      reason: "the value is not a valid endpoint URL",
      hint: "Use https://HOST[:PORT] or http://HOST[:PORT], without a bucket or credentials.")
  }

  private static func region(_ text: String) throws(Setting.Rejection) -> String {
    let isName = text.utf8.allSatisfy { $0.isAlphanumeric || "-_".utf8.contains($0) }
    if isName, (1...63).contains(text.count) { return text }
    throw Setting.Rejection(
      reason: "\"\(text)\" is not a valid region", hint: "Use a name such as eu-central-1.")
  }
}

/// The flags with which the offline commands reach the bucket.
enum TierAccessSettings: SettingGroup {
  static let settings = [
    "url", "endpoint", "region", "addressing", "credentials-file", "instance-role", "ca-file",
    "key-file",
  ].map { Setting.named("tier-\($0)") }
}

extension TierSettings {
  /// Returns the settings of an offline command. If any are invalid, prints all errors and throws `EX_CONFIG`.
  /// - Parameter url: Replaces `--tier-url`.
  static func load(
    _ given: [(setting: String, text: String)], url: (text: String, source: String)? = nil
  ) throws(ExitCode) -> TierSettings {
    let names = TierAccessSettings.settings.map(\.environmentName)
    let environment = Environment.all.filter { names.contains($0.key) }
    var flags = SettingLayer.flags(given)
    if let url { flags.texts["tier-url"] = url }
    do throws(SettingErrors) {
      return try Configuration(layers: [flags, .environment(environment)]).tier
    } catch {
      for problem in error.errors { Console.error("millrace: \(problem)\n") }
      throw ExitCode(EX_CONFIG)
    }
  }

  func errors(isRehearsal: Bool, source: (String) -> String) -> [SettingError] {
    let changing = [
      ("tier-take-over", takeOver), ("tier-take-over-force", takeOverByForce),
      ("tier-discard-uploads", !discardedStores.isEmpty),
    ]
    if usesInstanceRole, credentialsFile != nil {
      return [
        SettingError(
          source: source("tier-instance-role"),
          reason: "this setting conflicts with --tier-credentials-file",
          hint: "Remove one of the two settings.")
      ]
    }
    guard url == nil else {
      return changing.filter { $0.1 && isRehearsal }.map {
        SettingError(
          source: source($0.0), reason: "this setting changes the bucket, which --rehearse forbids",
          hint: "Remove one of the two settings.")
      }
    }
    let dependent: [(String, Bool)] =
      [
        ("tier-endpoint", endpoint != nil), ("tier-credentials-file", credentialsFile != nil),
        ("tier-instance-role", usesInstanceRole),
      ] + changing
    return dependent.filter(\.1).map {
      SettingError(
        source: source($0.0), reason: "this setting also requires --tier-url",
        hint: "Set --tier-url s3://BUCKET/PREFIX, or remove the setting.")
    }
  }

  func options(for identity: TierIdentity, isCluster: Bool) -> TierOptions {
    var options = TierOptions(storeID: identity.id)
    options.takesOver = takeOver || takeOverByForce
    options.isShared = isCluster
    options.objectBytes = objectBytes
    options.uploadInterval = uploadInterval
    options.checkInterval = min(options.checkInterval, uploadInterval)
    options.deleteAfter = deleteAfter
    options.cacheBytes = cacheBytes
    var random = SystemRandomNumberGenerator()
    options.seed = random.next()
    return options
  }

  /// Returns nil if no bucket is configured. Reads static credentials, but sends no request.
  func connect() throws(StartFailure) -> S3Client? {
    guard let url else { return nil }
    let environment = Environment.all.filter { !$0.value.isEmpty }
    let address = try address(of: url, environment)
    let trust: TrustStore
    do {
      trust = try TrustStore(adding: caFile)
    } catch {
      throw StartFailure(
        reason: "--tier-ca-file: \(error)",
        hint: "The file must contain one or more CA certificates as PEM.", code: EX_CONFIG)
    }
    let userAgent = "millrace/\(Version.number)"
    let credentials: S3Credentials
    if let role = try role(environment, bucketRegion: address.region) {
      credentials = S3Credentials(role: role, trust: trust, userAgent: userAgent)
    } else {
      credentials = try staticCredentials(environment)
    }
    return S3Client(address, credentials: credentials, trust: trust, userAgent: userAgent)
  }

  private func address(of url: BucketURL, _ environment: [String: String]) throws(StartFailure)
    -> BucketAddress
  {
    func value<Value>(
      _ given: Value?, or variables: [String], _ parse: (String) throws(Setting.Rejection) -> Value
    ) throws(StartFailure) -> Value? {
      guard given == nil, let name = variables.first(where: { environment[$0] != nil }),
        let text = environment[name]
      else { return given }
      do {
        return try parse(text)
      } catch {
        throw StartFailure(reason: "\(name): \(error.reason)", hint: error.hint, code: EX_CONFIG)
      }
    }
    let region =
      try value(region, or: ["AWS_REGION", "AWS_DEFAULT_REGION"], Self.region) ?? "us-east-1"
    let endpoint =
      try value(endpoint, or: ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], Self.endpoint)
      ?? S3Endpoint(awsRegion: region)
    guard addressing != .virtual || !endpoint.isIPAddress else {
      throw StartFailure(
        reason: "--tier-addressing: the virtual addressing style does not work with an IP address",
        hint: "Use a host name in --tier-endpoint, or --tier-addressing path.", code: EX_CONFIG)
    }
    return BucketAddress(url, endpoint: endpoint, region: region, style: addressing)
  }

  /// Returns nil if static keys take precedence, or if no role is configured. Unlike the AWS SDKs, the server never
  /// tries the instance metadata service unasked, because another service may have that address outside EC2.
  private func role(_ environment: [String: String], bucketRegion: String) throws(StartFailure)
    -> RoleSource?
  {
    let keys = [
      credentialsFile, environment["AWS_ACCESS_KEY_ID"], environment["AWS_SHARED_CREDENTIALS_FILE"],
    ]
    // A private network may reach STS only in its own region.
    let ownRegion = try? Self.region(environment["AWS_REGION"] ?? "")
    do throws(CredentialsError) {
      if usesInstanceRole { return try RoleSource.instance(environment) }
      guard keys.allSatisfy({ $0 == nil }) else { return nil }
      if let role = try RoleSource.webIdentity(environment, region: ownRegion ?? bucketRegion) {
        return role
      }
      return try RoleSource.container(environment)
    } catch {
      throw StartFailure(
        reason: "cannot use a role for the bucket: \(error.reason)",
        hint: "Correct the variable, or use --tier-credentials-file instead of a role.",
        code: EX_CONFIG)
    }
  }

  private func staticCredentials(_ environment: [String: String]) throws(StartFailure)
    -> S3Credentials
  {
    let hasVariables = environment["AWS_ACCESS_KEY_ID"] != nil
    let file = credentialsFile ?? (hasVariables ? nil : environment["AWS_SHARED_CREDENTIALS_FILE"])
    do throws(CredentialsError) {
      guard let file else { return try S3Credentials(environment: environment) }
      return try S3Credentials(file: file, profile: environment["AWS_PROFILE"] ?? "default")
    } catch {
      throw StartFailure(
        reason: "cannot read the bucket's credentials from \(file ?? "the environment"): "
          + error.reason,
        hint: """
          Set --tier-credentials-file to a file with aws_access_key_id and aws_secret_access_key, \
          or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. On EC2, set --tier-instance-role. \
          On ECS or EKS, give the task or the service account a role.
          """, code: EX_CONFIG)
    }
  }
}
