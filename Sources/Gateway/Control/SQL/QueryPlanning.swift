// Validates the statement of a query or view for the client of a request.
import IO
import Wire

extension Request {
  /// Validates the statement, and checks that its inputs exist and that the client may read them.
  func plan(
    _ settings: QuerySettings, with queries: Queries,
    then: @escaping (Result<ContinuousPlan, Problem>) -> Void
  ) {
    let source = StatementSource(self)
    func open(_ inputs: ArraySlice<ContinuousPlan.Input>, of plan: ContinuousPlan) {
      guard let input = inputs.first else { return then(.success(plan)) }
      source.open(input.stream) { failure in
        switch failure {
        case nil: open(inputs.dropFirst(), of: plan)
        case .statement(let error): then(.failure(Problem(error, text: nil)))
        case .request(let problem): then(.failure(problem))
        }
      }
    }
    let confined = Confined((open: open, then: then), to: executor)
    queries.validate(settings, on: executor) { result in
      switch result {
      case .success(let plan): confined.value.open(plan.inputs[...], plan)
      case .failure(let error):
        confined.value.then(.failure(Problem(error, text: settings.definition.sql)))
      }
    }
  }
}
