// Parses and validates the settings of an inbox, with its preset as the defaults.
import Wire

extension InboxSettings {
  static let fields = [
    "scheme", "hmac", "signature", "tolerance", "public_url", "challenges", "verify_token",
    "responses", "split", "omit", "delivery_id", "event_type", "headers", "key_pointer", "raw",
    "limits",
  ]

  /// - Parameter document: The stored form, in which `verify_token` is a hash.
  init(_ document: JSONValue) throws(Problem) {
    let given = try JSONFields(document, known: Self.fields)
    guard let scheme = try given.text("scheme") else {
      throw Problem(inbox: .missing(field: "scheme"))
    }
    guard let preset = InboxPresets.all[scheme]?.asObject else {
      throw given.invalid(
        "scheme", "the value must be one of \(InboxPresets.all.names.joined(separator: ", ")).")
    }
    for (name, owner) in [("hmac", "hmac"), ("signature", "custom"), ("omit", "custom")]
    where given[name] != nil && scheme != owner {
      throw given.invalid(name, "this field applies only to the scheme \(owner).")
    }
    var merged = preset
    if given["raw"] == true { merged["split"] = .none }
    if given["delivery_id"] != nil { merged["deduplicate_by"] = .none }
    try given.forEach { name, value, _ in merged[name] = value }
    let object = try JSONFields(.object(merged), known: nil)
    self.init(scheme: scheme, signatures: try Self.signatures(object, scheme))
    try parseVerification(object)
    try parseRecords(object)
    try protectCredentials(object)
    if preset["split"] != nil, merged["split"] != preset["split"],
      tokens.contains(where: \.isInBody)
    {
      throw given.invalid("split", "the body carries the secret, so the default is required.")
    }
    let limits = try object.object("limits", known: ["body_bytes", "requests_per_second"])
    if case .set(let bytes)? = try limits?.bytesOrNull("body_bytes") { bodyBytesMax = bytes }
    requestsPerSecond = try limits?.integer("requests_per_second", in: 1...1_000_000_000)
  }

  var lacksVerifyToken: Bool { verifyTokenHash == nil && challenges.contains { $0.token != nil } }

  /// Rejects the changes that are invalid although both settings are valid.
  func checkChange(from old: InboxSettings) throws(Problem) {
    if lacksVerifyToken { throw Problem(inbox: .missing(field: "verify_token")) }
    // `raw` turns off the splitting of a preset.
    guard split == old.split else { throw Problem(inbox: .fixed(field: "raw")) }
    guard signatures[0].usesSameKeys(as: old.signatures[0]) else {
      throw Problem(inbox: .fixed(field: "signature.algorithm"))
    }
  }

  private static func signatures(_ object: JSONFields, _ scheme: String) throws(Problem)
    -> [SignatureFormat]
  {
    if let fields = try object.object("hmac", known: SignatureFormat.hmacFields) {
      return [try SignatureFormat(hmac: fields)]
    }
    let formats = try object.oneOrMore("signature", known: SignatureFormat.fields) {
      fields throws(Problem) in
      var format = try SignatureFormat(fields)
      format.isBasicUser = object["basic_user"] == true && !format.sources[0].isInBody
      return format
    }
    guard let first = formats.first else {
      throw Problem(inbox: .missing(field: scheme == "hmac" ? "hmac.header" : "signature"))
    }
    guard
      formats.allSatisfy({ $0.usesSameKeys(as: first) && $0.secretEncoding == first.secretEncoding }
      )
    else {
      throw object.invalid("signature", "all formats must use the same kind of secret.")
    }
    guard formats.firstIndex(where: \.conditions.isEmpty) == formats.count - 1 else {
      throw object.invalid(
        "signature", "set when on every format except the last, which is the default.")
    }
    return formats
  }

  private mutating func parseVerification(_ object: JSONFields) throws(Problem) {
    if let given = try object.duration("tolerance", in: .seconds(1)...DeliveryKey.extraRetention) {
      guard signatures.contains(where: { $0.timestamp != nil }) else {
        throw object.invalid("tolerance", "this inbox's signatures have no timestamp.")
      }
      tolerance = given
    }
    if let url = try object.shortText("public_url") {
      let parts = url.split(separator: "/", maxSplits: 3, omittingEmptySubsequences: false)
      guard url.hasPrefix("https://") || url.hasPrefix("http://"), parts.count == 4,
        !parts[2].isEmpty,
        !parts[2].contains("@"), url.utf8.allSatisfy({ $0 > 32 && !"?#".utf8.contains($0) })
      else {
        throw object.invalid(
          "public_url",
          "the value must be a URL with a path, such as https://example.com/hooks/NAME, without "
            + "credentials or a query. The query of each request is added to it.")
      }
      publicURL = url
    }
    challenges = try object.oneOrMore("challenges", known: ResponseRule.challengeFields) {
      [signatures] fields throws(Problem) in try ResponseRule(challenge: fields, signatures)
    }
    responses = try object.oneOrMore("responses", known: ResponseRule.fields) {
      fields throws(Problem) in try ResponseRule(response: fields)
    }
    if let hash = try object.text("verify_token") {
      guard lacksVerifyToken else {
        throw object.invalid("verify_token", "no challenge of this inbox has a token.")
      }
      verifyTokenHash = Hexadecimal.decode(hash[...])
    }
  }

  private mutating func parseRecords(_ object: JSONFields) throws(Problem) {
    identities = try Self.identities("delivery_id", in: object)
    deliveryID = identities.compactMap(\.source)
    if object["deduplicate_by"] != nil {
      identities = try Self.identities("deduplicate_by", in: object)
    }
    eventType = try object.fieldSources("event_type")
    keyPointer = try object.jsonPointer("key_pointer")
    isRaw = try object.flag("raw") ?? false
    if object["split"] == true {
      throw object.invalid(
        "split", "give the JSON pointer to the array, or \"\" if the body is the array.")
    }
    split = object["split"] == false ? nil : try object.jsonPointer("split")
    hasTokenInEnvelope = object["token_in_envelope"] == true
    guard split == nil || !isRaw else {
      throw object.invalid("raw", "the exact body cannot be split. Remove raw or split.")
    }
    var names = try object.headerNames("headers")
    for (index, name) in names.enumerated()
    where name == InboxEvent.idHeader || name == InboxEvent.typeHeader {
      throw JSONFields.badValue(
        "/headers/\(index)",
        "the inbox sets the record header \(name) itself. Use delivery_id or event_type.")
    }
    if isRaw {
      // A consumer needs these to check the signature again.
      for case .header(let name) in signatures.flatMap(\.inputs) where tokens.isEmpty {
        names.append(name)
      }
      names.append("content-encoding")
    }
    for name in names where !headers.contains(name) { headers.append(name) }
  }

  private static func identities(_ name: String, in object: JSONFields) throws(Problem)
    -> [EventIdentity]
  {
    try object.oneOrMore(name, known: JSONFields.sourceFields + ["content", "ignore"]) {
      fields throws(Problem) in
      var identity = EventIdentity()
      identity.includesContent = try fields.flag("content") ?? false
      identity.ignored = try fields.nameList("ignore")
      guard identity.includesContent || identity.ignored.isEmpty else {
        throw fields.invalid("ignore", "this field requires \"content\": true.")
      }
      if !identity.includesContent || JSONFields.sourceFields.contains(where: { fields[$0] != nil })
      {
        identity.source = try fields.fieldSource()
      }
      return identity
    }
  }

  /// The places in which the sender presents the secret itself.
  private var tokens: [FieldSource] {
    signatures.filter { $0.algorithm == .token }.flatMap(\.sources)
  }

  /// Keeps the values with which a reader of the stream could forge events out of the records.
  private mutating func protectCredentials(_ object: JSONFields) throws(Problem) {
    let credentials = tokens + challenges.compactMap(\.token)
    secretParameters = ["secret"]
    for case .parameter(let name) in credentials + signatures.flatMap(\.sources) {
      secretParameters.append(name.lowercased())
    }
    omitted = try object.nameList("omit")
    for case .pointer(let pointer) in credentials {
      guard pointer.tokens.count == 1 || pointer.tokens.first.map(omitted.contains) == true else {
        throw object.invalid(
          "omit", "list the top-level member that contains the secret \(pointer).")
      }
      omitted.append(pointer.tokens[0])
    }
    guard omitted.isEmpty || !isRaw else {
      throw object.invalid(
        "raw", "the body carries a credential, so its exact bytes cannot be stored.")
    }
    let stored: [(String, [FieldSource])] = [
      ("headers", headers.map { .header($0) }), ("delivery_id", deliveryID),
      ("event_type", eventType),
      ("key_pointer", keyPointer.map { [.pointer($0)] } ?? []),
      ("split", split.map { [.pointer($0)] } ?? []),
    ]
    for (name, sources) in stored {
      for source in sources where credentials.contains(source) || isOmitted(source) {
        throw object.invalid(name, "the \(source) carries a credential and cannot be stored.")
      }
    }
  }

  private func isOmitted(_ source: FieldSource) -> Bool {
    guard case .pointer(let pointer) = source, let member = pointer.tokens.first else {
      return false
    }
    return omitted.contains(member)
  }
}
