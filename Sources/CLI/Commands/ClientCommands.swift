// Exports the commands that talk to a server over HTTP to the `millrace` executable.
import ArgumentParser

package enum ClientCommands {
  /// The environment variables that these commands read.
  package static let variables = [
    "MILLRACE_URL", "MILLRACE_TOKEN", "MILLRACE_PROFILE", "MILLRACE_CONNECTOR_REGISTRY",
    "MILLRACE_CONNECTOR_SOURCES",
  ]

  package static var records: [any ParsableCommand.Type] {
    [
      AppendCommand.self, ReadCommand.self, TailCommand.self, ConsumeCommand.self,
      ForwardCommand.self, SQLCommand.self, CaptureCommand.self,
    ]
  }

  package static var resources: [any ParsableCommand.Type] {
    [
      StreamsCommand.self, SubscriptionsCommand.self, InboxesCommand.self, QueriesCommand.self,
      ViewsCommand.self, ConnectorsCommand.self, TicketsCommand.self, ProfilesCommand.self,
    ]
  }

  package static var operation: [any ParsableCommand.Type] {
    [
      StatusCommand.self, WhoamiCommand.self, ProblemsCommand.self, BackupCommand.self,
      ErasureListCommand.self, BenchCommand.self,
    ]
  }

  /// The token commands that always use HTTP. The first one, `list`, is the default.
  package static var tokens: [any ParsableCommand.Type] {
    [
      TokensList.self, ShowCommand<TokenKind>.self, TokensResources.self, TokensChange.self,
      TokensRotate.self,
      TokensDelete.self,
    ]
  }
}
