// The earlier names of renamed public types.

@available(*, deprecated, renamed: "SyncBarrier")
public typealias DiskWitness = SyncBarrier
@available(*, deprecated, renamed: "StoreEvent")
public typealias StoreNews = StoreEvent
