// The stages of a view, as `StageBuilder` passes them to `StagedEvaluator`, and the names in their SQL.
import Wire

package struct StagePlan {
  /// Each stage follows those that it reads.
  package var stages: [StageDefinition] = []
  /// The plain streams whose records the view keeps permanently.
  package var storedStreams: Set<String> = []
  package var readsClock = false

  package init() {}
}

/// What a stage needs besides its definition.
package struct StageOptions {
  /// Separates the stage's keys in the state file. The last stage has 0, and so the layout of a view without stages.
  package var number: UInt8 = 0
  /// The number of the stage's first input among the stored inputs of all stages.
  package var firstInput = 0
  /// The rules for the inputs that the stage stores, by their names.
  package var inputs: [String: InputGate.Rules] = [:]
  package var auxiliaryAliases: Set<String> = []
  package var fieldKinds: [String: ValueKind] = [:]
  /// See `Block.numberColumn`.
  package var numberColumn: String?
  /// Whether `*` can have members that the planner has added.
  package var removesHiddenMembers = false

  package init() {}
}

package struct StageDefinition {
  package var definition: ContinuousDefinition
  package var options = StageOptions()
  /// The name by which later stages read the result. It is nil for the last stage.
  package var output: String?
  /// The position among the stages that have this output, if there are several.
  package var arm: Int?
  /// Whether the output is a table, and not a sequence of records.
  package var hasKeys = true

  package init(definition: ContinuousDefinition, output: String?, arm: Int?) {
    (self.definition, self.output, self.arm) = (definition, output, arm)
  }
}

package enum StageText {
  /// Starts the names that `*` does not show. It is a Unicode noncharacter.
  package static let hidden = String(Unicode.Scalar(0xfdd1 as UInt16).unsafelyUnwrapped)
  /// Starts the name of each stage's result. A stream's name has no space.
  package static let namePrefix = "subquery "
  /// Starts each alias. The planner quotes all other names.
  package static let aliasPrefix = "_t"

  package static func aliases(in sql: String) -> Set<String> {
    let tokens = SQLToken.all(in: Array(sql.utf8))
    var aliases: Set<String> = []
    for (name, next) in zip(tokens, tokens.dropFirst())
    where name.kind == .word && next.syntax == "." && name.text.hasPrefix(aliasPrefix) {
      aliases.insert(name.text)
    }
    return aliases
  }
}
