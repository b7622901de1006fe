// The earlier names of renamed public declarations.

@available(*, deprecated, renamed: "CatalogLoadError")
public typealias CatalogDamage = CatalogLoadError
@available(*, deprecated, renamed: "ClusterConfiguration")
public typealias ClusterSeat = ClusterConfiguration
@available(*, deprecated, renamed: "DeliveryOutcome")
public typealias UnitVerdict = DeliveryOutcome

extension Engine {
  @available(*, deprecated, renamed: "isClustered")
  public var isOneOfSeveral: Bool { isClustered }

  @available(*, deprecated, renamed: "isStoreUnavailable")
  public var isStoreAway: Bool { isStoreUnavailable }

  @available(*, deprecated, renamed: "refreshCatalog(_:named:on:then:)")
  public func learn(
    _ kind: CatalogKind, named name: String, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    refreshCatalog(kind, named: name, on: executor, then: then)
  }

  @available(*, deprecated, renamed: "refreshCatalog(on:then:)")
  public func learnAll(on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void)
  {
    refreshCatalog(on: executor, then: then)
  }
}
