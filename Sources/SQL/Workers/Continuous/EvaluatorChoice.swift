// Chooses how a definition is evaluated: as it stands, in stages, or by running it again.
import Wire

/// Answers from the definition, and collects the questions that it cannot answer.
final class RecordedFields: FieldPresence {
  private let answers: [ContinuousDefinition.InputField]
  private(set) var questions: [ContinuousDefinition.InputField] = []
  /// The binding outlasts the records that decided it, so it must not be a guess.
  var allowsGuesses: Bool { !questions.isEmpty }

  init(_ definition: ContinuousDefinition) { answers = definition.inputFields }

  func has(_ field: String, in stream: String) -> Bool? {
    let question = ContinuousDefinition.InputField(table: stream, name: field)
    let answer = answers.first { $0.table == stream && $0.name == field }
    if answer == nil, !questions.contains(question) { questions.append(question) }
    return answer?.isPresent
  }
}

enum EvaluatorChoice {
  case ready(any StepEvaluator)
  /// The plan has `fieldQuestions`.
  case needsFields(ContinuousPlan)

  /// A statement that needs no stages gets none. The choice selects the stored form of the state.
  /// - Parameter isValidated: Whether validation has accepted the definition, which then lacks `views`.
  init(_ definition: ContinuousDefinition, isValidated: Bool, in state: StateFile) throws(SQLError)
  {
    var refusal: SQLError?
    if definition.refreshMilliseconds == nil, definition.inputFields.isEmpty {
      do {
        self = .ready(try StatementEvaluator(ContinuousStatement(definition), in: state))
        return
      } catch {
        let canBeView =
          definition.kind != .query && !definition.usesEventTime && definition.key == nil
        guard error.kind == .invalid, canBeView, !definition.keepsTable else { throw error }
        refusal = error
      }
    }
    var view = definition
    view.kind = .view
    let fields = RecordedFields(definition)
    let statement: ContinuousStatement
    do {
      statement = try ContinuousStatement(view, as: .whole(fields))
    } catch {
      throw definition.kind == nil ? refusal ?? error : error
    }
    if !fields.questions.isEmpty {
      var plan = statement.makePlan()
      plan.fieldQuestions = fields.questions
      self = .needsFields(plan)
    } else if let interval = definition.refreshMilliseconds {
      self = .ready(try RefreshEvaluator(statement, intervalMilliseconds: interval, in: state))
    } else {
      self = .ready(
        try Self.stages(of: statement, insteadOf: isValidated ? nil : refusal, in: state))
    }
  }

  private static func stages(
    of statement: ContinuousStatement, insteadOf refusal: SQLError?, in state: StateFile
  ) throws(SQLError) -> StagedEvaluator {
    var planner: StagePlanner?
    // A stream that is joined with a declared table means the same as in an ad-hoc statement. With another plain
    // stream, the more likely intention is `tables` or `join`, which the refusal explains.
    let joinsDeclaredTable =
      statement.inputs.contains { !$0.isTable } && statement.definition.joins.isEmpty
      && statement.inputs.contains { statement.definition.views.contains($0.table) }
    do throws(SQLError) {
      let planning = try StagePlanner(statement)
      planner = planning
      let builder = try StageBuilder(planning, of: statement.definition)
      if let refusal, !planning.needsStages, !joinsDeclaredTable { throw refusal }
      return try StagedEvaluator(statement, builder.plan, warnings: planning.warnings, in: state)
    } catch {
      var error = planner?.needsStages == false && !joinsDeclaredTable ? refusal ?? error : error
      guard error.kind == .invalid, statement.definition.joins.isEmpty,
        statement.definition.per.isEmpty,
        statement.definition.keepMilliseconds == nil
          || statement.inputs.contains(where: { !$0.isTable })
      else { throw error }
      error.message +=
        " With a `refresh` interval such as \"10s\", a view accepts this statement and runs it "
        + "again when needed."
      throw error
    }
  }
}
