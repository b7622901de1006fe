// Creates the dead-letter stream of a query whose settings name none.
import Wire

extension Engine {
  fileprivate static let rejectedInfix = "rejected."
  /// Names the inputs of the query, because the stream outlasts it. A label has at most 255 characters.
  private static let (inputsLabel, labelLengthMax) = ("rejected_from", 255)

  /// The streams that were created for the rejected records of present and former queries of `input`.
  package func rejectedStreams(from input: Stream) -> [Stream] {
    (0...input.name.count).flatMap { length in
      streams(prefix: input.name.prefix(length) + Self.rejectedInfix, after: nil, limit: .max)
    }.filter { stream in
      guard let names = stream.spec.labels[Self.inputsLabel] else { return false }
      return names.count == Self.labelLengthMax
        || names.split(separator: " ").contains { $0 == input.name }
    }
  }

  /// Always creates a stream, because an existing one may have readers who must not see the query's input.
  package func addRejectedStream(
    to query: ContinuousQuery, on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    var name = query.rejectedStreamName(for: query.createdBy.flatMap(token(named:))?.spec.scopes)
    if stream(named: name) != nil || !ResourceName.isValid(name) {
      name = "\(name.prefix(100))-\(services.time.now.milliseconds)"
    }
    var fields = StreamFields()
    fields.createdBy = query.createdBy
    let inputs = Set(query.spec.inputs.map(\.stream.name)).sorted().joined(separator: " ")
    fields.labels = .set([Self.inputsLabel: String(inputs.prefix(Self.labelLengthMax))])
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
  /// Dead letters are input records, so the name starts with a prefix of all inputs, such as `acme.`. A scope that
  /// covers only the output or one of the inputs does not match it.
  /// - Parameter scopes: Those of the query's creator, which can have a namespace that does not end with a dot.
  fileprivate func rejectedStreamName(for scopes: Scopes?) -> String {
    let inputs = spec.inputs.map(\.stream.name)
    let common = inputs.reduce(inputs[0]) { String(zip($0, $1).prefix { $0 == $1 }.map(\.0)) }
    let dotted = common.lastIndex(of: ".").map { common[...$0].count } ?? 0
    let names = (dotted...common.count).map { length in
      common.prefix(length) + Engine.rejectedInfix + name.trimmingPrefix(common.prefix(length))
    }.map(String.init)
    return names.first { scopes?.allow(.readStreams, on: $0) ?? true } ?? names[0]
  }
}
