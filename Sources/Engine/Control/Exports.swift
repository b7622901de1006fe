// Re-exports the lower modules whose names belong to the interface of Engine.
@_exported import EngineCore
@_exported import EngineServices
@_exported import FormatMigrations
@_exported import Storage
@_exported import SubscriptionRuntime
