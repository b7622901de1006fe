// The descriptions of the Engine's errors, for logs, statuses and problem details.
import Wire

extension AppendError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .tailMoved(let tail): "the shard's tail is \(tail)"
    case .sequenceReused: "the sequence number was already used with a different body"
    case .sequenceTooOld(let oldest):
      "the sequence number is too old to deduplicate; the oldest one tracked is \(oldest)"
    case .sequenceGap(let expected):
      "the request with sequence number \(expected) has not been received"
    case .staleProducer(let current): "the producer was fenced by its newer epoch \(current)"
    case .producersFull: "the shard has reached its limit of tracked producers"
    case .idempotencyMismatch: "the idempotency key was already used for a different request"
    case .idempotencyInProgress: "the first request with this idempotency key is still in progress"
    case .idempotencyFull: "the shard has reached its limit of idempotency keys"
    case .tooLarge(let bytes, let bytesMax):
      "the records need \(bytes) bytes in the log, but the limit is \(bytesMax)"
    case .fenced: "another node owns the shard"
    case .closed(let tail): "the stream is closed at offset \(tail)"
    case .streamSequenceStale: "the Stream-Seq is not greater than the previous one"
    case .epochStartsAboveZero: "a new producer epoch must start with sequence number 0"
    case .storeReplaced: "another store has taken over from this one"
    case .bucket(let reason): LogError.bucket(reason).reason
    case .busy: "the write queue is full"
    case .diskFull: "the disk is full"
    case .device(let reason, _), .unavailable(let reason, _): reason
    case .gone: "the stream was deleted"
    case .stopping: "the server is shutting down"
    }
  }
}

extension CatalogError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .notFound: "the resource does not exist"
    case .alreadyExists: "the resource already exists"
    case .existsDifferently(let fields):
      "the resource already exists with different settings: \(fields.joined(separator: ", "))"
    case .revisionMismatch: "the resource was modified concurrently"
    case .fixed(let field): "\(field) cannot be changed"
    case .missing(let field): "\(field) is required"
    case .invalid(let field, let reason): "\(field): \(reason)"
    case .noStream(let name, let field): "\(field): the stream \(name) does not exist"
    case .inUse: "subscriptions, connectors, queries or views use the stream"
    case .streamReplaced(let name): "the stream \(name) was deleted"
    case .notWebhook: "the subscription is not a webhook"
    case .lastAdmin: "no token with the scope `admin` would remain"
    case .nameInUse(let reason), .limit(let reason), .failed(let reason, _): reason
    case .storeReplaced: AppendError.storeReplaced.description
    case .stopping: "the server is shutting down"
    }
  }
}

extension CatalogLoadError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .store(let error): error.description
    case .newerFormat(let version): StoreFormat.describeNewer(version)
    case .document(let key, let reason): "the catalog entry \(key) cannot be read: \(reason)"
    }
  }
}

extension SubscriptionError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .notFound: "the subscription was deleted"
    case .streamReplaced: "the subscription's stream was deleted"
    case .stopping: "the server is shutting down"
    case .busy(let reason), .storage(let reason, _): reason
    case .bucket(let reason):
      "the stream cannot be searched at the moment: \(LogError.bucket(reason).reason)"
    case .tooManyConsumers(let max): "the subscription has reached its limit of \(max) consumers"
    case .wrongDelivery: "the subscription has a different delivery type"
    case .fenced: "another node owns the subscription"
    case .diskFull: "the disk is full"
    case .badPlace(let shard, let tail):
      tail.map { "the offset is beyond the tail of shard \(shard), which is \($0)" }
        ?? "shard \(shard) does not exist"
    }
  }
}
