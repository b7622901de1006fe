// Finds the streams that are created by the first write to them.

extension Engine {
  /// Replies with the stream `name`, and creates it with `fields` if it does not exist. For a stream that exists, the
  /// reply is immediate.
  package func findOrCreateStream(
    _ name: String, _ fields: StreamFields, on executor: any Executor,
    reply: @escaping @Sendable (Result<Stream, CatalogError>) -> Void
  ) {
    if let stream = stream(named: name) { return reply(.success(stream)) }
    ensureStream(name, fields, createOnly: true, on: executor) { [self] result in
      switch result {
      case .success(.created(let stream)), .success(.exists(let stream)): reply(.success(stream))
      // Another writer or node may have created it first.
      case .failure(let error): reply(stream(named: name).map { .success($0) } ?? .failure(error))
      }
    }
  }
}
