// The types of the callbacks that receive responses from the logs.

/// The same as `ReplicatedLogs.Reply`, which Swift lets only conforming types name.
package typealias LogCompletion<Value> = @Sendable (Result<Value, ReplicatedLogError>) -> Void
/// A callback that stays on its executor.
typealias LogCallback<Value> = (Result<Value, ReplicatedLogError>) -> Void
