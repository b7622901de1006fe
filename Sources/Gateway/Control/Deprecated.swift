// The earlier names of renamed public declarations.

@available(*, deprecated, renamed: "BufferedResponse")
public typealias Answer = BufferedResponse
@available(*, deprecated, renamed: "StallMonitor")
public typealias LoopWatch = StallMonitor
@available(*, deprecated, renamed: "OutboundMetrics")
public typealias OutboundFigures = OutboundMetrics
@available(*, deprecated, renamed: "OutboundURLError")
public typealias OutboundURLFault = OutboundURLError
@available(*, deprecated, renamed: "ShardOwnership")
public typealias ShardHomes = ShardOwnership

extension GatewayConfiguration {
  @available(*, deprecated, renamed: "alwaysRequiresAuthentication")
  public var alwaysAsksWhoCalls: Bool {
    get { alwaysRequiresAuthentication }
    set { alwaysRequiresAuthentication = newValue }
  }
}
