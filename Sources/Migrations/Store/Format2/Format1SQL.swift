// Respells the SQL of a format 1 store, which has SQLite's meaning, so that it means the same in PostgreSQL's.
import EngineCore
import Wire

struct Format1SQL {
  private static let termEnds: Set = [",", ")", ";", "limit", "rows", "range", "groups", "nulls"]

  private let tokens: [SQLToken]
  /// The text that replaces each token, if any, and the text around it.
  private var edits: [(before: String, text: String?, after: String)]

  /// Converts the filter of a subscription or destination, or the settings of a query or view.
  static func respelling(entry: JSONValue, in bucket: String) -> JSONValue {
    guard entry[FilterSpec.dialectMember] == nil else { return entry }
    switch bucket {
    case "subscriptions": return respelling(["where", "select"], in: entry)
    case "connectors":
      return entry.changing(["settings", "sink"]) { respelling(["where", "select"], in: $0) }
    case "queries": return entry.changing(["settings"], respelling(settings:))
    default: return entry.changing(["view", "settings"], respelling(settings:))
    }
  }

  /// The member `sql` stays, because it is the bound statement to which the state belongs.
  private static func respelling(settings: JSONValue) -> JSONValue {
    guard var members = settings.changing(["replacement"], respelling(settings:)).asObject,
      let sql = members["sql"]?.asString
    else { return settings }
    var storage = members["storage"]?.asObject ?? [:]
    guard storage["exact"] != true else { return .object(members) }
    if storage["text"] == nil, case let text = respelling(sql), text != sql {
      storage["text"] = .string(text)
      members["storage"] = .object(storage)
    }
    return respelling(["time"], in: .object(members))
      .changing(["time"]) { respelling($0.asObject?.names ?? [], in: $0) }
      .changing(["window"]) { respelling(["where", "by"], in: $0) }
  }

  private static func respelling(_ names: [String], in object: JSONValue) -> JSONValue {
    names.reduce(object) { object, name in
      object.changing([name]) { value in value.asString.map { .string(respelling($0)) } ?? value }
    }
  }

  /// A second call changes nothing.
  static func respelling(_ sql: String) -> String {
    let bytes = Array(sql.utf8)
    var text = Format1SQL(bytes)
    for index in text.tokens.indices {
      switch (text.syntax(index), text.syntax(index + 1)) {
      case ("like", _): text.ignoreCase(at: index)
      case ("order", "by"): text.placeNulls(from: index + 2)
      case ("cast", "("): text.truncate(castAt: index)
      case ("/", _), ("%", _): text.allowZero(divisorAt: index + 1)
      default: break
      }
    }
    var (result, copied) = ([UInt8](), 0)
    for (token, edit) in zip(text.tokens, text.edits) {
      result += bytes[copied..<token.range.lowerBound]
      result += edit.before.utf8
      result += edit.text.map { Array($0.utf8) } ?? Array(bytes[token.range])
      result += edit.after.utf8
      copied = token.range.upperBound
    }
    return String(decoding: result + bytes[copied...], as: UTF8.self)
  }

  private init(_ bytes: [UInt8]) {
    tokens = SQLToken.all(in: bytes)
    edits = tokens.map { _ in ("", nil, "") }
  }

  private func syntax(_ index: Int) -> String {
    tokens.indices.contains(index) ? tokens[index].syntax : ""
  }

  /// Returns the last token of the parentheses or `CASE` at `start`, or `start` for any other token.
  private func end(ofGroupAt start: Int) -> Int {
    guard let close = ["(": ")", "case": "end"][syntax(start)] else { return start }
    var depth = 0
    return tokens.indices[start...].first {
      depth += syntax($0) == syntax(start) ? 1 : syntax($0) == close ? -1 : 0
      return depth == 0
    } ?? tokens.count - 1
  }

  /// Returns the last token of the operand at `start`, with its path or concatenation.
  private func end(ofOperandAt start: Int) -> Int {
    var last = start - 2
    repeat {
      last += 2
      while ["-", "+", "~"].contains(syntax(last)) { last += 1 }
      let isCall = last < tokens.count && tokens[last].isName && syntax(last + 1) == "("
      last = end(ofGroupAt: isCall && syntax(last) != "case" ? last + 1 : last)
      while ["filter", "over"].contains(syntax(last + 1)) { last = end(ofGroupAt: last + 2) }
    } while [".", "->", "->>", "||"].contains(syntax(last + 1))
    return min(last, tokens.count - 1)
  }

  /// `like(pattern, text)` and a field named `like` keep their meaning.
  private mutating func ignoreCase(at index: Int) {
    let first = syntax(index - 1) == "not" ? index - 1 : index
    let starts = ["select", "where", "and", "or", "not", "on", "when", "then", "else", "by", "as"]
    guard first > 0, index + 1 < tokens.count, !starts.contains(syntax(first - 1)),
      tokens[first - 1].kind != .symbol || syntax(first - 1) == ")"
    else { return }
    edits[index].text = "ILIKE"
    let last = end(ofOperandAt: index + 1)
    let isPlain =
      last == index + 1 && tokens[last].kind == .string && !tokens[last].text.contains("\\")
    if !isPlain, syntax(last + 1) != "escape" {
      edits[last].after = " ESCAPE ''" + edits[last].after
    }
  }

  private mutating func placeNulls(from first: Int) {
    var (start, index) = (first, first)
    while start < tokens.count {
      guard index >= tokens.count || index > start && Self.termEnds.contains(syntax(index)) else {
        index = end(ofGroupAt: index) + 1
        continue
      }
      if syntax(index) == "nulls" {
        index += 2
      } else {
        edits[index - 1].after += syntax(index - 1) == "desc" ? " NULLS LAST" : " NULLS FIRST"
      }
      guard syntax(index) == "," else { return }
      (start, index) = (index + 1, index + 1)
    }
  }

  private mutating func truncate(castAt index: Int) {
    let close = end(ofGroupAt: index + 1)
    guard let keyword = (index..<close).last(where: { syntax($0) == "as" }),
      (keyword..<close).contains(where: { syntax($0).contains("int") || syntax($0) == "signed" }),
      syntax(index + 2) != "trunc" || end(ofGroupAt: index + 3) != keyword - 1
    else { return }
    edits[index + 1].after += "trunc("
    edits[keyword - 1].after = ")" + edits[keyword - 1].after
  }

  private mutating func allowZero(divisorAt index: Int) {
    guard index < tokens.count, tokens[index].kind != .number, syntax(index) != "nullif" else {
      return
    }
    let last = end(ofOperandAt: index)
    edits[index].before += "nullif("
    edits[last].after = ", 0)" + edits[last].after
  }
}

extension JSONValue {
  /// Returns the value with `change` applied to the member at `path`, if there is one.
  fileprivate func changing(_ path: [String], _ change: (JSONValue) -> JSONValue) -> JSONValue {
    guard let name = path.first else { return change(self) }
    guard var members = asObject, let member = members[name] else { return self }
    members[name] = member.changing(Array(path.dropFirst()), change)
    return .object(members)
  }
}
