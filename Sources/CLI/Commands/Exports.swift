// Re-exports the lower modules whose names belong to the interface of CLI.
@_exported import CLICore
