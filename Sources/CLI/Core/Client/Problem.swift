// Translates the server's error responses into errors that speak of commands and flags.
import Wire

/// An error response (RFC 9457).
package struct ServerProblem: Sendable {
  enum Applied: String, Sendable { case no, maybe, yes }

  package var status: Int
  /// Empty if the response came from something else, such as a proxy.
  package var code = ""
  package var detail: String
  var isRetryable: Bool
  var applied: Applied
  var retryAfter: Duration?
  /// The complete response body.
  var document: JSONValue
  package var warnings: [String]

  package init(_ response: Response) {
    status = response.status
    warnings = response.warnings
    document = JSONValue.parsing(response.body) ?? .null
    code = document["code"]?.asString ?? ""
    detail =
      document["detail"]?.asString ?? document["title"]?.asString
      ?? response["location"].map { "the server responded with a redirect to \($0)" }
      ?? "received HTTP status \(response.status), but the response is not from a Millrace server"
    // A proxy reports an unavailable server with the status alone.
    isRetryable = document["retryable"]?.asBool ?? [429, 502, 503, 504].contains(status)
    applied = document["applied"]?.asString.flatMap(Applied.init) ?? (status < 500 ? .no : .maybe)
    retryAfter = response["retry-after"].flatMap { Int64($0) }.map {
      .seconds(max(0, min($0, 3600)))
    }
  }

  package func fault(_ server: ServerEndpoint) -> CommandError {
    let exitCode =
      switch status {
      case 401, 403: ExitCodes.forbidden
      case 404: ExitCodes.absent
      default: isRetryable ? ExitCodes.unreachable : ExitCodes.failed
      }
    let (reason, hint) = explanation(hasToken: server.token != nil)
    return CommandError(
      reason, hint: document["hint"]?.asString ?? hint, code: exitCode, problem: self)
  }

  /// Replaces the details that advise HTTP clients about routes, headers and parameters.
  private func explanation(hasToken: Bool) -> (String, String?) {
    let field = document["pointer"]?.asString ?? document["parameter"]?.asString ?? ""
    switch code {
    case _ where (300...399).contains(status):
      return (
        detail,
        "The redirect was not followed. If it points to the correct server, pass that address "
          + "with --url."
      )
    case _ where status == 401 && hasToken:
      return (
        detail,
        "Check that you copied the whole token and that it is for this server. To read a token "
          + "from a file, use --token @PATH."
      )
    case _ where status == 401:
      return (
        "This command requires a token.",
        "Set MILLRACE_TOKEN, or save a token in a profile (see `millrace profiles set --help`)."
      )
    case "stream_not_found", "subscription_not_found", "connector_not_found", "token_not_found",
      "inbox_not_found":
      let kind = String(code.prefix { $0 != "_" })
      let command = kind == "inbox" ? "inboxes" : kind + "s"
      // Only the server can create the audit stream, as its detail explains.
      guard let name = document[kind]?.asString, name != "_audit", name != "_webhook_events" else {
        return (detail, nil)
      }
      return (
        "The \(kind) \"\(name)\" does not exist.",
        "Run `millrace \(command) list` to see what exists, or "
          + "`millrace \(command) create \(name)` to create it."
      )
    case "query_not_found", "view_not_found":
      let (kind, command) = code == "view_not_found" ? ("view", "views") : ("query", "queries")
      return (
        "The \(kind) \"\(text(kind))\" does not exist.",
        "Run `millrace \(command) list` to see what exists."
      )
    case "connector_type_not_found":
      return (
        "The connector type \"\(text("connector_type"))\" is not registered on this server.",
        "Run `millrace connectors types` to list the registered types."
      )
    case "node_not_found":
      return (
        "Node \"\(text("node"))\" does not exist.",
        "Run `millrace cluster status` to list the nodes."
      )
    case "already_exists": return ("The name already exists.", "Choose another name.")
    case "force_required": return (detail.replacing("?force=true", with: "--force"), nil)
    case _ where detail.contains("?fresh=false"):
      return (detail.replacing("?fresh=false", with: "--no-fresh"), nil)
    case "stream_in_use": return streamInUseExplanation
    case "last_admin":
      return (
        "This is the last token with the scope admin.",
        "Create another admin token first, or revoke this one with `millrace tokens delete "
          + "--force`."
      )
    case "missing_field" where field == "/delivery/type" && !Self.isGiven("--settings"):
      return ("--format, --concurrency and --header apply only to webhooks.", "Add --webhook URL.")
    case "bad_value" where field == "/before" && !Self.isGiven("--shard"):
      return (
        "--before: an offset requires --shard.", "For a relative time, add a unit, such as 5d."
      )
    default: return (detail(naming: field), nil)
    }
  }

  private var streamInUseExplanation: (String, String?) {
    if document["query_count"] != nil || document["subscription_count"] == nil {
      return (detail.replacing("?force=true", with: "--force"), nil)
    }
    let users = ["subscription", "connector"].compactMap { kind -> String? in
      guard let count = document["\(kind)_count"]?.asInteger, count > 0 else { return nil }
      return "\(Readable.count(Int(count), kind)) (\(text(kind + "s"))\(count > 10 ? ", …" : ""))"
    }
    return (
      "The stream is used by \(users.joined(separator: " and ")).",
      "To delete the stream anyway, add --force."
    )
  }

  private func text(_ field: String) -> String { document[field]?.displayText ?? "" }

  /// The flags whose names differ from the last part of the API field that they set.
  private static let flagsByField: [String: String] = [
    "/retention/age": "--keep", "/retention/bytes": "--keep-bytes",
    "/dead_letter/stream": "--dead-letter", "/delivery/url": "--webhook",
    "/expires_at": "--expire-after", "/scopes": "--scope", "/window/size": "--window",
  ]

  /// The detail, with the flag that the user gave in place of the API field that starts it.
  private func detail(naming field: String) -> String {
    guard let name = field.split(separator: "/").last, detail.hasPrefix(field) else {
      return detail
    }
    let flag = Self.flagsByField[field] ?? "--" + name.split(separator: "_").joined(separator: "-")
    return Self.isGiven(flag) ? flag + String(detail.dropFirst(field.count)) : detail
  }

  private static func isGiven(_ flag: String) -> Bool {
    CommandLine.arguments.contains { $0 == flag || $0.hasPrefix(flag + "=") }
  }
}
