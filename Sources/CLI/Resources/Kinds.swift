// The subcommands that work alike for every kind of resource: `show`, `delete` and actions such as `pause`.
import ArgumentParser
import Wire

protocol Kind {
  /// The plural name in API paths and commands, such as "streams".
  static var collection: String { get }
  /// The singular name, such as "stream".
  static var thing: String { get }
  /// Completes the help text "Delete a stream …".
  static var loss: String { get }
  /// The help text of `--force`, or nil if the server has no check to override.
  static var protection: String? { get }
}

extension Kind {
  static var protection: String? { nil }
}

enum StreamKind: Kind {
  static let collection = "streams"
  static let thing = "stream"
  static let loss = "and all its records"
  static let protection: String? = "Delete the stream even if subscriptions or connectors use it."
}

enum SubscriptionKind: Kind {
  static let collection = "subscriptions"
  static let thing = "subscription"
  static let loss = "and its position. The stream's records are kept"
}

enum ConnectorKind: Kind {
  static let collection = "connectors"
  static let thing = "connector"
  static let loss = "with its checkpoints and logs. The records in streams are kept"
}

enum TokenKind: Kind {
  static let collection = "tokens"
  static let thing = "token"
  static let loss = "immediately. Requests that use it are then rejected"
  static let protection: String? =
    "Delete the token even if it is the last one that can create other tokens."
}

struct ShowCommand<K: Kind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "show", abstract: "Show a \(K.thing).", discussion: ExitCodes.help,
      aliases: ["info"])
  }

  @Argument(help: "Name of the \(K.thing).") var name: String
  @OptionGroup var answer: AnswerOptions

  func act() throws(Fault) { try answer.show(Request("GET", Request.path(K.collection, name))) }
}

struct DeleteCommand<K: Kind>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: "delete", abstract: "Delete a \(K.thing) \(K.loss).",
      discussion: ExitCodes.help, aliases: ["rm"])
  }

  @Argument(help: "Name of the \(K.thing).") var name: String
  @Flag(
    help: ArgumentHelp(K.protection ?? "", visibility: K.protection == nil ? .private : .default))
  var force = false
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var answer: AnswerOptions

  func act() throws(Fault) {
    let server = try answer.place.server()
    if !force { try confirmation.confirm("Delete \(K.thing) \"\(name)\" on \(server.url)?") }
    let query = force && K.protection != nil ? [(name: "force", value: "true")] : []
    // A repeated request would report that the resource does not exist.
    let request = Request(
      "DELETE", Request.path(K.collection, name), query: query, isRepeatable: false)
    let response = try Client(server).send(request)
    if !answer.json {
      Terminal.output.write(Terminal.output.harmless("Deleted \(K.thing) \(name)") + "\n")
    } else if !response.body.isEmpty {
      Terminal.output.write(json: response.body)
    }
  }
}

/// An operation that needs only the name of a resource.
protocol Action {
  associatedtype Of: Kind
  static var name: String { get }
  static var abstract: String { get }
  /// Whether the action is idempotent.
  static var isRepeatable: Bool { get }
}

extension Action {
  static var isRepeatable: Bool { true }
}

struct ActionCommand<A: Action>: ClientCommand {
  static var configuration: CommandConfiguration {
    CommandConfiguration(
      commandName: A.name, abstract: A.abstract, discussion: ExitCodes.help)
  }

  @Argument(help: "Name of the \(A.Of.thing).") var name: String
  @OptionGroup var answer: AnswerOptions

  func act() throws(Fault) {
    try answer.show(
      Request(
        "POST", Request.path(A.Of.collection, "\(name):\(A.name)"), isRepeatable: A.isRepeatable))
  }
}
