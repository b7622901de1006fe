// Re-exports the lower modules whose names belong to the interface of IO.
@_exported import ConnectorRuntime
@_exported import Engine
@_exported import QueryRuntime
@_exported import RunJournals
