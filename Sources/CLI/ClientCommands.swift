// What the millrace program takes from this module: its commands that talk to a server over HTTP.
import ArgumentParser

public enum ClientCommands {
  /// The environment variables that they read.
  public static let variables = ["MILLRACE_URL", "MILLRACE_TOKEN", "MILLRACE_PROFILE"]

  /// For records.
  public static var records: [any ParsableCommand.Type] {
    [
      AppendCommand.self, ReadCommand.self, TailCommand.self, ConsumeCommand.self,
      ForwardCommand.self,
    ]
  }

  /// For what a server keeps.
  public static var resources: [any ParsableCommand.Type] {
    [StreamsCommand.self, SubscriptionsCommand.self, ConnectorsCommand.self, ProfilesCommand.self]
  }

  /// For those who run a server.
  public static var operation: [any ParsableCommand.Type] {
    [StatusCommand.self, BackupCommand.self]
  }

  /// Beside those that work without a server.
  /// The first lists them.
  public static var tokens: [any ParsableCommand.Type] {
    [
      TokensList.self, ShowCommand<TokenKind>.self, TokensChange.self, TokensRotate.self,
      DeleteCommand<TokenKind>.self,
    ]
  }
}
