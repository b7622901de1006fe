// `millrace capture`: copies the tables of a database, and keeps them current with change data capture.
import ArgumentParser
import Wire

struct CaptureCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "capture",
    abstract: "Copy tables from PostgreSQL, MySQL or MariaDB, and keep them up to date.",
    discussion: """
        millrace capture postgres://millrace@db.example.com/shop
        millrace capture 'mysql://millrace@db/shop?sslmode=require' \\
          orders customers --password-file db.password

      The command checks the database, creates the tables and a source connector, and waits for \
      the snapshot, which continues if you press Ctrl-C. Run it again to add tables.

      A PostgreSQL URL can have several hosts, a socket directory and the parameters of libpq. \
      The server connects to the database, so the host and any path in the URL must \
      be valid there. Other users of this machine can see command-line arguments, so prefer \
      --password-file, PGPASSWORD or MYSQL_PWD to a password in the URL.

      \(ExitCodes.help)
      """)

  @Argument(
    help: ArgumentHelp(
      "A postgres://, postgresql://, mysql:// or mariadb:// URL.", valueName: "database-url"))
  var database: String
  @Argument(
    help: ArgumentHelp(
      """
      The tables to capture, as TABLE or, in PostgreSQL, SCHEMA.TABLE. Add =STREAM to choose the \
      name of the stream. A new source gets all tables that have a primary key by default.
      """, valueName: "table"))
  var tables: [String] = []
  @Option(
    help: ArgumentHelp("Start the name of each new stream with this text.", valueName: "TEXT"))
  var prefix = ""
  @Option(
    help: ArgumentHelp(
      "Name of the source connector. Defaults to the name of the database.", valueName: "NAME"))
  var name: String?
  @Option(
    help: ArgumentHelp(
      "PostgreSQL: a schema to read instead of public. Can be repeated.", valueName: "NAME"))
  var schema: [String] = []
  @Option(help: ArgumentHelp("Read the database password from this file.", valueName: "PATH"))
  var passwordFile: String?
  @Option(
    help: ArgumentHelp(
      """
      Further settings of the source (see `millrace connectors type`). Use @PATH to read them \
      from a file.
      """, valueName: "JSON"))
  var config: String?
  @Flag(help: "Add all other tables to an existing source.") var all = false
  @Flag(help: "Replace the rows of existing tables that no other source writes.")
  var replace = false
  @Flag(help: "Stop capturing the tables that the database no longer has. Their streams remain.")
  var prune = false
  @Flag(help: "Exit once the source is created, without waiting for the snapshot.")
  var noWait = false
  @OptionGroup var response: ResponseOptions

  func validate() throws {
    if tables.contains(where: { $0.contains("://") }) {
      throw ValidationError("Give one database URL, before the tables.")
    }
    if let name, !ResourceName.isValid(name) {
      throw ValidationError("--name: \(ResourceName.rule)")
    }
    if !prefix.isEmpty, !ResourceName.isValid(prefix) {
      throw ValidationError("--prefix: \(ResourceName.rule)")
    }
  }

  func execute() throws(CommandError) {
    let url = try DatabaseURL(database)
    let hasSchemas = url.system == .postgres
    Messages.ignored(["--schema": !hasSchemas && !schema.isEmpty], because: "MySQL has no schemas")
    let arguments = tables.map { TableArgument($0, hasSchemas: hasSchemas) }
    let needsPublic = schema.isEmpty && (tables.isEmpty || arguments.contains { $0.schema == nil })
    let client = try response.client()
    var source = try CaptureSource(
      name: name ?? CapturePlan.resourceName(url.database ?? "postgres"), url: url,
      settings: try settings(),
      schemas: (needsPublic ? ["public"] : schema) + arguments.compactMap(\.schema), client)
    let (findings, warnings) = try source.check()
    if let findings { Messages.notice(findings) }
    for warning in warnings { Messages.warning(warning) }
    let everything = try source.discover()
    var offered = everything
    try source.removeRoutes(missingFrom: everything, isAllowed: prune)
    if hasSchemas, tables.isEmpty, !all {
      // The source also reads the schemas of the single tables that earlier runs have named.
      let wanted = (needsPublic ? ["public"] : schema).map(JSONValue.string)
      offered.removeAll { !wanted.contains($0["namespace"] ?? .null) }
    }
    if source.existing != nil, tables.isEmpty, schema.isEmpty, !all {
      // The user may have left tables out on purpose.
      offered = everything.filter { entry in
        source.routes.contains { CapturedTable($0).matches(entry) }
      }
      if offered.count < everything.count {
        Messages.notice("to capture the database's other tables too, name them or add --all")
      }
    }
    let plan = try CapturePlan(
      arguments, offered: offered, routes: source.routes, prefix: prefix,
      defaultNamespace: hasSchemas ? "public" : url.database ?? "")
    for (table, reason) in plan.skipped {
      Messages.warning("the table \(table.title) is not captured. \(reason)")
    }
    guard !plan.tables.isEmpty else {
      throw CommandError(
        "the database has no table that can be captured",
        hint: !plan.skipped.isEmpty
          ? "Correct the causes above, and run the command again."
          : "Check that the user has the SELECT privilege."
            + (hasSchemas ? " For tables outside the schema public, add --schema." : ""))
    }
    try source.apply(
      plan.tables, creating: try source.missingStreams(for: plan.tables, replacing: replace))
    var watcher = SnapshotWatcher(source, tables: plan.tables, client)
    if !noWait { try watcher.wait() }
    report(plan, of: source.name, watcher.statuses, findings: findings, warnings: warnings)
  }

  private func settings() throws(CommandError) -> JSONObject {
    var settings = JSONObject()
    if let config { settings = try SettingOptions.object(config, "--config").asObject ?? [:] }
    guard let passwordFile else { return settings }
    var bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(passwordFile, bytesMax: 64 << 10)
    } catch {
      throw CommandError(
        "--password-file: cannot read \(passwordFile): \(error.displayText)",
        code: ExitCodes.noInput)
    }
    while bytes.last == 0x0a || bytes.last == 0x0d { bytes.removeLast() }
    settings["password"] = .string(String(decoding: bytes, as: UTF8.self))
    return settings
  }

  private func report(
    _ plan: CapturePlan, of source: String, _ statuses: [String: JSONValue], findings: String?,
    warnings: [String]
  ) {
    let items = plan.tables.map { table -> JSONValue in
      JSONValue.object(table.fields).merging(adding: [
        "stream": .string(table.stream), "added": .bool(table.isNew),
        "rows": statuses[table.stream]?["rows"] ?? .null,
      ])
    }
    if response.json {
      let skipped = plan.skipped.map {
        JSONValue.object($0.table.fields).merging(adding: ["reason": .string($0.reason)])
      }
      return response.write([
        "connector": .string(source), "complete": .bool(!noWait), "tables": .array(items),
        "skipped": .array(skipped), "warnings": .array(warnings.map(JSONValue.string)),
        "database": findings.map(JSONValue.string) ?? .null,
      ])
    }
    Column.write(
      items,
      [
        Column("TABLE") { CapturedTable($0).title }, Column("STREAM", "stream"),
        Column(">ROWS") { $0["rows"]?.asCount.map(Readable.number) ?? "" },
      ])
    let stream = plan.tables[0].stream
    Terminal.output.write(
      """

      \(noWait ? "The snapshot continues in the background" : "The snapshot is complete"), and the \
      source "\(source)" follows later changes. Try:
        millrace sql 'SELECT * FROM "\(stream)" LIMIT 10'
        millrace views rows \(stream) --follow
        millrace streams show \(stream)
        millrace connectors show \(source)

      """)
  }
}
