// The data of a webhook's test event, shaped by the subscription's `select`.
import NIOCore
import Wire

enum TestEvent {
  /// Replies on the subscription's executor with the event's data as JSON. `where` does not apply.
  static func data(
    for subscription: Subscription, _ engine: Engine, at time: Timestamp, isCustomer: Bool,
    reply: @escaping (Result<String, Problem>) -> Void
  ) {
    let data = WebhookMessage.testData(subscription: subscription.name)
    guard let filter = FilterSpec(condition: nil, projection: subscription.spec.filter?.projection)
    else { return reply(.success(data)) }
    var builder = FrameBuilder(valuesBytesHint: data.utf8.count)
    Array(data.utf8).withUnsafeBytes { builder.appendPlain($0) }
    let frame = builder.finish().seal(
      shard: ShardID(0), baseOffset: .zero, epoch: Epoch(0), timestamp: time)
    let chunk = FrameChunk([frame])
    FilterRunner(engine, on: subscription.journal.executor).evaluate(
      filter, chunk: chunk, range: chunk.start..<chunk.end, shard: 0
    ) {
      switch $0 {
      case .success(let result):
        if let value = result.matches.first?.value { return reply(.success(String(buffer: value))) }
        reply(
          .failure(
            JSONFields.badValue(
              "/select",
              "the expression failed for the test event \(data). "
                + (result.failures.first?.message ?? ""))))
      case .failure(let error):
        let problem = Problem(error, in: filter)
        // The error can quote the operator's SQL.
        let hidden = "The test event could not be built. Resend an earlier attempt instead."
        reply(.failure(isCustomer ? Problem(problem.errorCode, hidden) : problem))
      }
    }
  }
}
