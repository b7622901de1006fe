// Re-exports the lower modules whose names belong to the interface of Storage.
@_exported import StorageCore
@_exported import StorageEmbedded
@_exported import StorageJetStream
@_exported import StorageTiering
