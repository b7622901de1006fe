// Validates the statement of a query or view for the client of a request.
import IO
import Wire

extension Request {
  /// Validates the statement, and checks that its inputs exist and that the client may read them.
  func plan(
    _ settings: QuerySettings, with queries: Queries,
    then: @escaping (Result<Queries.Validated, Problem>) -> Void
  ) {
    let source = StatementSource(self)
    func open(_ inputs: ArraySlice<ContinuousPlan.Input>, proceed: @escaping () -> Void) {
      guard let input = inputs.first else { return proceed() }
      source.open(input.stream) { failure in
        switch failure {
        case nil: open(inputs.dropFirst(), proceed: proceed)
        case .statement(let error): then(.failure(Problem(error, text: nil)))
        case .request(let problem): then(.failure(problem))
        }
      }
    }
    queries.validate(settings, on: executor) { inputs, proceed in
      open(inputs[...], proceed: proceed)
    } didRead: { [self] bytes in
      metered?.countScanned(bytes)
    } reply: { result in
      then(result.mapError { Problem($0, text: settings.definition.sql) })
    }
  }
}
