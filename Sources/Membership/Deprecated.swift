// The earlier names of renamed public types.

@available(*, deprecated, renamed: "SyncResponse")
public typealias Answer = SyncResponse
@available(*, deprecated, renamed: "SyncRecords")
public typealias Rest = SyncRecords
@available(*, deprecated, renamed: "MemberList")
public typealias Roster = MemberList
@available(*, deprecated, renamed: "GossipUpdate")
public typealias Rumour = GossipUpdate
@available(*, deprecated, renamed: "StreamPortLimits")
public typealias StreamLimits = StreamPortLimits
