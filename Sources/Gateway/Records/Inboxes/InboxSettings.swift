// The validated settings of an inbox, including those of its preset. `Gateway/Control/Inboxes` parses them.
import Wire

package struct InboxSettings: Sendable {
  package let scheme: String
  /// The first format whose conditions hold applies, or else the last. Never empty. All use the same kind of key.
  package let signatures: [SignatureFormat]
  package var tolerance = Duration.seconds(300)
  /// The URL that the sender uses, without a query.
  package var publicURL: String?
  package var challenges: [ResponseRule] = []
  package var verifyTokenHash: [UInt8]?
  /// The responses to stored events, if the sender expects particular ones.
  package var responses: [ResponseRule] = []
  /// The array whose elements are the events. If it is set, NDJSON is split into lines too.
  package var split: JSONPointer?
  /// Whether a token in the body is beside that array instead of in each event.
  package var hasTokenInEnvelope = false
  /// The members of an event that are not stored, because they are credentials.
  package var omitted: [String] = []
  /// In this list and the next two, the first source that has a value applies.
  package var deliveryID: [FieldSource] = []
  package var identities: [EventIdentity] = []
  package var eventType: [FieldSource] = []
  /// The request headers that become record headers, in lower case.
  package var headers: [String] = []
  /// The query parameters that are never stored, in lower case.
  package var secretParameters: [String] = []
  package var keyPointer: JSONPointer?
  package var isRaw = false
  package var bodyBytesMax: Int?
  package var requestsPerSecond: Int?

  package init(scheme: String, signatures: [SignatureFormat]) {
    precondition(!signatures.isEmpty, "every inbox verifies its sender")
    (self.scheme, self.signatures) = (scheme, signatures)
  }

  /// The query parameter that holds the secret, if the inbox is protected by its URL.
  package var secretParameter: String? {
    guard signatures[0].algorithm == .token, case .parameter(let name) = signatures[0].sources[0]
    else { return nil }
    return name
  }
}

/// Defines when two events are the same.
package struct EventIdentity: Sendable {
  /// Nil if the content alone identifies an event.
  package var source: FieldSource?
  /// Whether a duplicate must also have the same type and content, because different events can share the ID.
  package var includesContent = false
  /// The members of the content that change between attempts.
  package var ignored: [String] = []

  package init() {}
}

/// A literal text or a placeholder of a template such as `v0:{timestamp}:{body}`.
package enum TemplatePart: Sendable, Equatable {
  case text(String)
  case field(FieldSource)
  /// These occur only in signed content.
  case body, timestamp, url, form
  /// The HMAC-SHA256 of a value in the body. It occurs only in the response to a signed challenge.
  case hmac(JSONPointer)
}

/// Describes where a request has its signature or token, and what is signed.
package struct SignatureFormat: Sendable {
  package enum KeyKind: Sendable { case hmac, publicKey, token }

  package enum Algorithm: String, CaseIterable, Sendable {
    case hmacSHA1 = "hmac_sha1"
    case hmacSHA256 = "hmac_sha256"
    case hmacSHA512 = "hmac_sha512"
    case rsaSHA256 = "rsa_sha256"
    case ed25519, ecdsa, token

    package var keyKind: KeyKind {
      switch self {
      case .hmacSHA1, .hmacSHA256, .hmacSHA512: .hmac
      case .rsaSHA256, .ed25519, .ecdsa: .publicKey
      case .token: .token
      }
    }
  }

  package enum Encoding: String, CaseIterable, Sendable { case hex, base64 }
  package enum SecretEncoding: String, CaseIterable, Sendable { case text, hex, base64, whsec }

  /// The spellings of the URL that a sender may have signed.
  package enum URLForm: String, CaseIterable, Sendable {
    case exact, decoded
    case optionalPort = "optional_port"
  }

  package var conditions: [FieldCondition] = []
  /// Never empty. A signature in any of them is sufficient.
  package let sources: [FieldSource]
  package var algorithm = Algorithm.hmacSHA256
  package var encoding = Encoding.hex
  package var secretEncoding = SecretEncoding.text
  /// The ASCII characters that separate the items of a value. If there are none, the value is one item.
  package var separators: [UInt8] = []
  package var prefix = ""
  /// Whether a token is the user name of Basic authentication (RFC 7617).
  package var isBasicUser = false
  package var timestamp: FieldSource?
  /// If set, the timestamp is the item with this prefix.
  package var timestampPrefix: String?
  package var content: [TemplatePart] = []
  package var urlForm = URLForm.exact
  /// A signed value that is the SHA-256 hash of the body, in hexadecimal.
  package var bodyHash: FieldSource?
  /// A signed value that the sender uses for only one body.
  package var nonce: FieldSource?
  /// Headers that must not differ, so that a replay cannot add an unsigned alias of a signed delivery ID.
  package var equalHeaders: [String] = []

  package init(sources: [FieldSource]) { self.sources = sources }

  package var signedFields: [FieldSource] {
    content.compactMap { if case .field(let source) = $0 { source } else { nil } }
  }

  /// All values that verification reads.
  package var inputs: [FieldSource] {
    signedFields + [timestamp, bodyHash, nonce].compactMap { $0 } + sources
      + conditions.map(\.source)
  }
}
