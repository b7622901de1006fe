// Finds the result columns whose numbers keep all of their digits.
import Wire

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
