// The earlier names of renamed public types.

@available(*, deprecated, renamed: "CatalogLoadError")
public typealias CatalogDamage = CatalogLoadError
@available(*, deprecated, renamed: "ClusterConfiguration")
public typealias ClusterSeat = ClusterConfiguration
@available(*, deprecated, renamed: "DeliveryOutcome")
public typealias UnitVerdict = DeliveryOutcome
