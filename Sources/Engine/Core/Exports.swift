// Re-exports the lower modules whose names belong to the interface of EngineCore.
@_exported import StorageCore
