// Re-exports the lower modules whose names belong to the interface of SQL.
@_exported import SQLCore
