// What a continuous query or view computes, and what validation finds out about it.

/// A statement in the dialect of the executor. A state belongs to one, so it is stored with the definition.
package struct BoundStatement: Sendable, Equatable {
  package var sql: String
  /// False for a statement from a format 1 store, whose state was computed with floating-point sums, and with warnings
  /// instead of errors. A row must be retracted exactly as it was added.
  package var isExact: Bool
  /// The JSON Schema that passes the types of declared columns on to the readers of a view.
  package var resultSchema: String?

  package init(sql: String, isExact: Bool = true) { (self.sql, self.isExact) = (sql, isExact) }
}

/// The part of a query or view that determines its results. Its name, start position and outputs are kept elsewhere.
package struct ContinuousDefinition: Sendable, Equatable {
  package enum Kind: UInt8, Sendable {
    /// Turns streams into a stream.
    case query
    /// Turns a stream into a table.
    case view
  }

  /// An entry of `join`.
  package struct Join: Sendable, Equatable {
    package enum Kind: Sendable, Equatable {
      /// The table has the newest record of each key. A `null` value deletes the key.
      case latest
      /// For a source record at time t, the table has the records from t - before to t + after, both inclusive.
      case interval(beforeMilliseconds: Int64, afterMilliseconds: Int64)
    }

    /// The name that the statement uses.
    package var table: String
    /// The stream or view that fills the table. It differs from `table` if the entry is an alias.
    package var stream: String
    package var kind: Kind
    /// Whether an interval join writes each match when its second record arrives.
    package var isImmediate = false

    package init(table: String, stream: String? = nil, kind: Kind) {
      self.table = table
      self.stream = stream ?? table
      self.kind = kind
    }
  }

  package enum Window: Sendable, Equatable {
    /// Half-open windows that start at each multiple of `every` since the epoch. They tumble if `every` equals `size`.
    case fixed(sizeMilliseconds: Int64, everyMilliseconds: Int64)
    /// Runs of records that have the same value of the expression `by` and are less than `gap` apart.
    case session(gapMilliseconds: Int64, by: String?)
    /// Local days, weeks or months. `size` is spelled as for `tumble()`.
    case calendar(size: String, zone: String)
  }

  /// Where a view stores the times that `keep` needs.
  package enum KeepTimes: String, Sendable {
    /// With each group, because the view was created with `keep`.
    case inline
    /// In entries of their own, because `keep` was added later.
    case separate
  }

  /// The expressions that give a record's event time, in milliseconds or as RFC 3339 text.
  package enum Time: Sendable, Equatable {
    case all(String)
    /// Keyed by table name, or by stream name for an alias without an entry. Other tables use `_time`.
    case perTable([String: String])
  }

  /// Whether an input has a field, which decides the input that an unqualified name means.
  package struct InputField: Sendable, Equatable {
    /// The name that the statement uses for the input.
    package var table: String
    package var name: String
    /// Whether the field is declared or some record has it. Nil if the input has no records.
    package var isPresent: Bool?

    package init(table: String, name: String, isPresent: Bool? = nil) {
      self.table = table
      self.name = name
      self.isPresent = isPresent
    }
  }

  package static let defaultLatenessMilliseconds: Int64 = 2000
  package static let defaultIdleMilliseconds: Int64 = 5000
  /// The default with `time`, which outlasts the pauses of a producer that sends once a minute.
  package static let producerIdleMilliseconds: Int64 = 75_000

  /// Nil lets validation choose: a view if the statement aggregates without a window or interval, otherwise a query.
  package var kind: Kind?
  /// The statement as the user wrote it.
  package var sql: String
  /// The statement that runs. Validation binds `sql` if this is nil.
  package var bound: BoundStatement?
  /// The streams that `sql` may name. Only binding uses them, so they are not stored.
  package var knownTables: [DeclaredTable] = []
  /// The JSON text of the statement's parameters, as in `SQLStatement`.
  package var parameters: [UInt8]?
  /// Sorted by table name.
  package var joins: [Join] = []
  package var window: Window?
  /// Nil means `_time`.
  package var time: Time?
  /// How far a shard's watermark stays behind its highest event time. Only the caller of `step` uses it.
  package var latenessMilliseconds = defaultLatenessMilliseconds
  /// How long a fully read shard may be silent before it stops holding back the watermark, or nil for no limit. Only
  /// the caller of `step` uses it.
  package var idleMilliseconds: Int64? = defaultIdleMilliseconds
  /// The result column that gives the key of a query's output records.
  package var key: String?
  /// A view drops groups that have not changed for this long.
  package var keepMilliseconds: Int64?
  /// Nil unless `keep` has been added or removed.
  package var keepTimes: KeepTimes?
  /// The inputs that consist of the latest record of each key, sorted by name.
  package var tables: [String] = []
  /// Names of views and declared tables. Validation adds those that the statement reads outside `join` to `tables`.
  package var views: [String] = []
  /// The decimal and case-insensitive columns of the inputs, as they were when the state was created.
  package var declaredTables: [DeclaredTable] = []
  /// Whether a view over tables keeps its rows unchanged during the steps that are `ContinuousStep.isPartial`.
  package var publishesCommits = false
  /// Whether this stores the rows of a declared table. `sql` then only names the input, and steps have no output.
  package var keepsTable = false
  /// The result columns for whose values a view keeps separate top lists.
  package var per: [String] = []
  /// The condition that a record must meet to enter a window.
  package var windowFilter: String?
  /// Whether a window stores partial aggregates instead of records, if its statement allows that.
  package var usesPanes = false
  /// Whether the state was created with shared `DISTINCT` values. Only `StateMigration` reads this.
  package var sharesDistinctValues = false
  /// A view with this interval stores its inputs and runs its statement again, instead of maintaining the result.
  package var refreshMilliseconds: Int64?
  /// Whether the inputs had the fields in `ContinuousPlan.fieldQuestions` when the state was created.
  package var inputFields: [InputField] = []
  /// Distinguishes the statements that a view has had. Its lowest bit selects the half of the state file.
  package var statementNumber: Int64 = 0
  /// At most one statement, whose state is being built beside this one's. Its inputs follow this one's in the plan.
  package var replacement: [ContinuousDefinition] = []

  package init(kind: Kind?, sql: String) {
    self.kind = kind
    self.sql = sql
  }

  package var usesEventTime: Bool { window != nil || joins.contains { $0.kind != .latest } }
}

/// The result of validating a definition. The same definition always gives the same inputs in the same order.
package struct ContinuousPlan: Sendable, Equatable {
  /// A table of the statement. Two inputs can have the same stream, and each is then read with its own offsets.
  package struct Input: Sendable, Equatable {
    package enum Role: UInt8, Sendable {
      /// A table that is not listed in `join`. Only a window or a view over tables can have several.
      case source
      /// Read from its earliest record, or from its rows if it is a view. It never affects the watermark.
      case latest
      case interval
    }

    package var table: String
    /// Validation does not check that the stream exists or that the caller may read it.
    package var stream: String
    package var role: Role
    package var isTable = false
    /// The top-level fields of the input that the statement names.
    package var fields: [String] = []

    package init(table: String, stream: String, role: Role) {
      self.table = table
      self.stream = stream
      self.role = role
    }

    /// Whether the statement needs only the latest record of each key.
    package var readsRows: Bool { isTable || role == .latest }

    /// - Parameter evidence: Continues a sentence whose subject is the input.
    package func undeclaredTableWarning(_ evidence: String) -> String {
      "The input \(table) \(evidence). To apply its updates and deletes, add "
        + "\"tables\":[\"\(table)\"]."
    }
  }

  package var kind: ContinuousDefinition.Kind
  /// The first input is a source. Batches and rejections refer to inputs by their index in this list.
  package var inputs: [Input]
  /// The names of the result columns, as an ad-hoc statement reports them.
  package var columns: [String]
  /// Whether steps never return state changes, so that a session can start anywhere in its input.
  package var isStateless: Bool
  /// Whether the statement has a window or an interval join. Its sources and interval inputs then drive a watermark.
  package var usesEventTime: Bool
  package var bound: BoundStatement?
  package var usesPanes = false
  package var sharesDistinctValues = false
  /// Whether steps convert the state to a form that the previous release cannot read.
  package var preventsRollback = false
  /// For each `GROUP BY` term of a view, the result column that shows it, or an empty name. The list is empty if no
  /// column shows the first term.
  package var keyColumns: [String] = []
  package var warnings: [String] = []
  /// The statements that maintain a view, in the order in which they run. It is empty if the view's own statement is
  /// maintained as it stands.
  package var stages: [String] = []
  /// Whether the rows of a view can change without a new record.
  package var readsClock = false
  /// The fields that validation needs and `ContinuousDefinition.inputFields` lacks. If there are any, only `inputs` is
  /// valid, and the caller looks these fields up, adds them and validates again.
  package var fieldQuestions: [ContinuousDefinition.InputField] = []
  /// The fields that an alias would hide in `WHERE` or `GROUP BY`. The caller rejects the statement if one exists.
  package var hiddenFields: [ContinuousDefinition.InputField] = []
  /// The server sets these two from the catalog, for the fields of `ContinuousDefinition` with the same names.
  package var declaredTables: [DeclaredTable] = []
  package var publishesCommits = false

  package init(
    kind: ContinuousDefinition.Kind, inputs: [Input], columns: [String], isStateless: Bool,
    usesEventTime: Bool
  ) {
    self.kind = kind
    self.inputs = inputs
    self.columns = columns
    self.isStateless = isStateless
    self.usesEventTime = usesEventTime
  }
}
