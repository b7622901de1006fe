// The forms in which responses and events show the status of a subscription.
import EngineCore
import Wire

extension DeadLetter {
  package var document: JSONObject {
    let location = place.map { location -> JSONValue in
      ["shard": .int(location.shard), "offset": "\(location.offset)"]
    }
    return [
      "shard": .int(shard), "offset": "\(offset)",
      "deliveries": .int(Int(deliveries)), "reason": .string(reason),
      "at": .time(at), "place": location ?? .null,
    ]
  }
}

extension Backlog {
  /// The age of the oldest record, truncated to whole seconds from one second upwards.
  package var roundedAge: Duration? {
    oldestAge.map { $0 < .seconds(1) ? $0 : .seconds($0.components.seconds) }
  }
}

extension SubscriptionSpec.State {
  /// The state's name in responses.
  package var name: StaticString {
    switch self {
    case .active: "active"
    case .paused: "paused"
    case .disabled: "disabled"
    }
  }
}
