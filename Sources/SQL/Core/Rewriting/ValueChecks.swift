// What a rewritten statement observes about its values, and the warnings that follow from that.
import Wire

/// The types of one field or expression, and how the statement uses it.
final class ValueProbe {
  enum Use {
    /// Compared with a value of that kind.
    case text, number, milliseconds, key
    /// Compared with a cast to text.
    case castText
    /// Ordered, or used in arithmetic.
    case ordered
    /// The order of a window whose frame is a `RANGE` of distances.
    case ranged
  }

  enum Lookup {
    case value, json, extract
    /// The call returns the document, in which another function looks up the path.
    case document
  }

  static let rangeProblem =
    "text, which has no distances for RANGE. Order by ms(x), and give the distance in milliseconds."

  let index: Int
  /// The field's name, or the expression's text.
  let label: String
  /// Set for a field, whose types the scans of its stream know.
  let stream: String?
  var uses: Set<Use> = []
  var types: FieldScanner.Types = []
  /// Set for a JSON path.
  var lookup: Lookup?
  /// The number of documents that were searched for the path.
  var lookups = 0
  var similarName: String?
  var longNumbers = LongNumbers.rounded

  fileprivate init(index: Int, label: String, stream: String?) {
    self.index = index
    self.label = label
    self.stream = stream
  }

  var subject: String {
    (stream != nil ? "The field " : lookup != nil ? "The path " : "The value of ") + label
  }

  /// The uses that make the result wrong.
  fileprivate var faults: [String] {
    let faults: [(Bool, String)] = [
      (types.contains(.text) && uses.contains(.ranged), Self.rangeProblem),
      (
        types.contains(.number) && uses.contains(.key),
        "numbers, but _key is text, so it never equals a number. Convert the number, as in "
          + "u._key = CAST(o.user AS TEXT), or compare it with a field."
      ),
      (
        types.contains(.number) && uses.contains(.castText),
        "numbers but is compared with a cast to text. Cast both sides, or neither."
      ),
      (
        types.contains(.text) && uses.contains(.milliseconds),
        "text but is compared with milliseconds. Convert it with ms(\(label))."
      ),
    ]
    return faults.filter(\.0).map { "\(subject) contains \($0.1)" }
  }

  /// `FieldObservations` has the warnings about a field that is compared with text or a number.
  fileprivate var problems: [String] {
    let (isText, isNumber) = (types.contains(.text), types.contains(.number))
    let isContainer = types.contains(.container)
    let problems: [(Bool, String)] = [
      (
        isText && uses.contains(.number) && stream == nil,
        "text but is compared with a number, which it never equals. Use "
          + "CAST(... AS numeric) to compare it as a number, or ms() if it is a date."
      ),
      (
        isNumber && uses.contains(.text) && stream == nil,
        "numbers but is compared with text, which never equals a number. Remove the quotes, or use "
          + "CAST(... AS TEXT)."
      ),
      (
        types.contains(.boolean) && uses.contains(.text),
        "booleans but is compared with text. Write true or false without quotes."
      ),
      (
        isContainer && !uses.isDisjoint(with: [.text, .number]),
        "objects or arrays, which never equal text or a number. Use ->> to compare a part, or "
          + "array_contains()."
      ),
    ]
    return problems.filter(\.0).map(\.1)
  }
}

/// Belongs to a connection, and covers all of its statements.
final class ValueChecks {
  /// Bounds the number of warnings.
  private static let probesMax = 1000

  private(set) var probes: [ValueProbe] = []
  /// The operands of comparisons in which neither type is known in advance.
  var pairs: [(ValueProbe, ValueProbe)] = []
  /// The fields that a join compares as plain text.
  var joinedFields: [(ValueProbe, ValueProbe)] = []
  /// Returns the spellings of times that a field has had in a stream. See `TimeText.spelling`.
  var spellingsOfField: (_ name: String, _ stream: String) -> UInt64 = { _, _ in 0 }
  /// The warnings that hold for any records.
  var notes: Set<String> = []
  /// The streams in which the statement reads each field by name.
  var streamsOfField: [String: Set<String>] = [:]
  /// Returns the types that a field has had so far in a stream.
  var typesOfField: (_ name: String, _ stream: String) -> FieldScanner.Types = { _, _ in [] }
  /// See `StatementRewriter.chooseLongNumbers`.
  var longNumbers: [String: LongNumbers] = [:]
  /// The field whose long number has failed the statement.
  var longField: (name: String, stream: String)?
  private var fieldProbes: [[String]: ValueProbe] = [:]

  func addProbe(label: String, stream: String? = nil) -> ValueProbe? {
    guard probes.count < Self.probesMax else { return nil }
    probes.append(ValueProbe(index: probes.count, label: label, stream: stream))
    return probes.last
  }

  func probe(field: String, of stream: String) -> ValueProbe? {
    if let known = fieldProbes[[stream, field]] { return known }
    fieldProbes[[stream, field]] = addProbe(label: field, stream: stream)
    return fieldProbes[[stream, field]]
  }

  func uses(ofField field: String, in stream: String) -> Set<ValueProbe.Use> {
    fieldProbes[[stream, field]]?.uses ?? []
  }

  func types(of probe: ValueProbe) -> FieldScanner.Types {
    probe.stream.map { typesOfField(probe.label, $0) } ?? probe.types
  }

  func requireNoFaults() throws(SQLError) {
    if let fault = faults.first { throw SQLError(.failed, fault) }
  }

  /// The reasons why the result so far is wrong, which only all values of a field together can show. They fail an
  /// ad-hoc statement. A query or view has already committed results by then, and gets warnings.
  private var faults: [String] {
    for probe in probes { probe.types = types(of: probe) }
    var faults = probes.filter { !$0.uses.isEmpty }.flatMap(\.faults)
    for (first, second) in pairs {
      for (text, number) in [(first, second), (second, first)]
      where text.types.contains(.text) && number.types.contains(.number)
        && !(text.types.contains(.number) && number.types.contains(.text))
      {
        faults.append(
          "\(text.subject) contains text but is compared with numbers in \(number.label), which "
            + "text never equals. Convert one side with CAST.")
      }
    }
    for (first, second) in joinedFields {
      let one = spellingsOfField(first.label, first.stream ?? "")
      let other = spellingsOfField(second.label, second.stream ?? "")
      // A view's join can stand for IN, which compares instants in an ad-hoc statement.
      let isStage = [first, second].contains { $0.stream?.hasPrefix(StageText.namePrefix) == true }
      guard one != 0, other != 0, isStage ? (one | other).nonzeroBitCount > 1 : one & other == 0
      else { continue }
      faults.append(
        "A join compares \(first.label) and \(second.label) as text, but they spell times "
          + "differently. Apply ms() to both sides.")
    }
    return faults
  }

  /// Returns the observations since the previous call. Call it before the scans forget their types.
  func takeObservations(keeping keeps: Bool) -> FieldObservations {
    var observations = FieldObservations()
    observations.notes = notes.union(faults)
    for probe in probes where !probe.types.isEmpty && !probe.uses.isEmpty {
      observations.notes.formUnion(probe.problems.map { "\(probe.subject) contains \($0)" })
    }
    for probe in probes {
      if probe.lookups > 0 {
        var path = observations.fields[probe.label] ?? FieldObservations.Field()
        path.occurred = path.occurred || !probe.types.isEmpty
        path.similarName = path.similarName ?? probe.similarName
        observations.fields[probe.label] = path
        observations.records = max(observations.records, probe.lookups)
      }
      if !keeps { (probe.types, probe.lookups, probe.similarName) = ([], 0, nil) }
    }
    return observations
  }
}
