// Re-exports the lower modules whose names belong to the interface of Gateway.
@_exported import GatewayCore
@_exported import GatewayRecords
@_exported import WebhookDelivery
