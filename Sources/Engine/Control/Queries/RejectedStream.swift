// Creates the dead-letter stream of a query whose settings name none.
import Wire

extension Engine {
  /// Always creates a stream, because an existing one may have readers who must not see the query's input.
  package func addRejectedStream(
    to query: ContinuousQuery, on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    var name = query.rejectedStreamName
    if stream(named: name) != nil || !ResourceName.isValid(name) {
      name = "\(name.prefix(100))-\(services.time.now.milliseconds)"
    }
    var fields = StreamFields()
    fields.createdBy = query.createdBy
    ensureStream(
      name, fields, createOnly: true, on: executor,
      reply: onSuccess(else: reply) { [self] outcome in
        let use =
          switch outcome {
          case .created(let stream), .exists(let stream): stream.use
          }
        ResourceChange(.query, query.name, self, on: executor)
          .editQuery(query, ifRevision: nil, reply: reply) { spec in
            if spec.deadLetter == spec.rejectedStream { spec.deadLetter = use }
          }
      })
  }
}

extension ContinuousQuery {
  /// Dead letters are input records, so the name is in the namespace that all inputs share, such as `acme.`. A scope
  /// that covers only the output or one of the inputs does not match it.
  fileprivate var rejectedStreamName: String {
    let paths = spec.inputs.map {
      $0.stream.name.split(separator: ".", omittingEmptySubsequences: false).dropLast()
    }
    let shared = paths.dropFirst().reduce(Array(paths[0])) { shared, path in
      zip(shared, path).prefix { $0 == $1 }.map(\.0)
    }
    let namespace = shared.map { $0 + "." }.joined()
    return namespace + "rejected." + name.trimmingPrefix(namespace)
  }
}
