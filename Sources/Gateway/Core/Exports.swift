// Re-exports the lower modules whose names belong to the interface of GatewayCore.
@_exported import EngineCore
@_exported import HTTPTransport
