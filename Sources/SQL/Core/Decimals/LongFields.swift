// Finds the fields and result columns whose numbers keep all of their digits.
import Wire

extension StatementRewriter {
  /// The fields that the statement uses only as whole result columns, so that nothing compares their values.
  var copiedFields: Set<String> {
    guard tree.root.selects.count == 1 || tree.root.order.isEmpty,
      tree.selects.allSatisfy({
        !$0.isDistinct && $0.joinColumns.isEmpty && !$0.query.hasSetOperation
      })
    else { return [] }
    func field(_ value: Expression) -> String? {
      guard value.kind == .column, case .column(_, let name) = names.origin(of: value) else {
        return nil
      }
      return name
    }
    let results = tree.root.selects.flatMap(\.results).compactMap(\.expression)
    var copied = Set(results.compactMap(field))
    let terms = tree.selects.flatMap { $0.groupTerms + $0.query.order.map(\.expression) }
    let plain = Set(results.filter { $0.kind == .column }.map(ObjectIdentifier.init))
    let others = tree.selects.flatMap(\.expressions).filter {
      !plain.contains(ObjectIdentifier($0))
    }
    for value in others + terms.map(names.expression(ofTerm:)) {
      value.forEach { if let name = field($0) { copied.remove(name) } }
    }
    return copied
  }
}

extension CompiledStatement {
  /// Declares the computed columns that may be long as decimals, so that the readers of a view keep their digits.
  func markingDecimals(in schema: String?) -> String? {
    guard let schema, case .object(var document) = try? JSONValue.parse(schema),
      case .object(var properties) = document["properties"], let syntax = parse()
    else { return schema }
    let (names, selects) = (RowEncoder(self).columns.map(\.name), syntax.tree.root.selects)
    for select in selects {
      for (name, result) in zip(names, select.results)
      where result.expression.map(syntax.mayBeLong) == true {
        guard case .object(var property) = properties[name] else { continue }
        var column = DeclaredColumn(name: name, schema: .object(property))
        guard !column.mayBeLong else { continue }
        (column.scale, column.type) = (DeclaredColumn.anyScale, "numeric")
        property["millrace"] = .object(column.details)
        properties[name] = .object(property)
      }
    }
    document["properties"] = .object(properties)
    return JSONValue.object(document).text()
  }
}
