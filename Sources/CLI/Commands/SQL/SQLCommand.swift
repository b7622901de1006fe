// `millrace sql`: runs a SQL statement over streams, or starts an interactive prompt.
import ArgumentParser
import Glibc
import Wire

struct SQLCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "sql", abstract: "Query streams with SQL.",
    discussion: """
        millrace sql 'SELECT country, sum(total) FROM orders GROUP BY country'
        millrace sql 'SELECT * FROM orders WHERE _key = :user' --param user=ada
        millrace sql --csv < report.sql > report.csv
        millrace sql --follow 'SELECT user, count(*) FROM orders GROUP BY user'
        millrace sql --window 1m 'SELECT iso(:start), count(*) FROM clicks'
        millrace sql

      Each stream is a table, and the top-level fields of its records are columns. The columns \
      _key, _time, _shard, _offset, _headers and _value hold the rest of a record. The name \
      of a view means its rows.

      With any flag under Inputs or Event time, the command previews a continuous query on the \
      existing records.

      Without a statement, the command reads one from standard input, or starts a prompt if that \
      is a terminal.

      \(ExitCodes.help)
      """)

  @Argument(help: "One SELECT statement.") var statement: String?
  @OptionGroup var binding: ParameterFlags
  @Flag(exclusivity: .exclusive) var format: RowPrinter.Format?
  @OptionGroup var csv: CSVOptions
  @OptionGroup var freshness: FreshnessFlag
  @Flag(
    name: [.short, .long],
    help: """
      Keep running over new records, and print each new or changed row as a line of JSON. A row \
      that leaves the result is printed as {"_key":KEY,"_removed":true}.
      """)
  var follow = false
  @OptionGroup var refresh: RefreshFlag
  @OptionGroup(title: "Inputs") var inputs: InputFlags
  @OptionGroup(title: "Event time") var eventTime: EventTimeFlags
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func validate() throws { try format?.validate(follows: follow) }

  func execute() throws(CommandError) {
    let parameters = try binding.object()
    var fields = try eventTime.fields(with: inputs)
    refresh.add(to: &fields)
    let server = try serverOptions.server()
    var text = statement
    // Read before creating the client, whose signal handler would keep Ctrl-C from ending the read.
    if text == nil, isatty(STDIN_FILENO) != 1 { text = try Self.standardInput() }
    let session = StatementClient(
      Client(server), parameters: parameters, fields: fields, follows: follow,
      fresh: freshness.fresh,
      printer: RowPrinter(format ?? (Terminal.output.isTerminal ? .table : .json), csv: csv))
    if let text { try session.run(text) } else { try SQLPrompt(session).run() }
  }

  static func standardInput() throws(CommandError) -> String {
    let bytesMax = 256 << 10
    var bytes: [UInt8] = []
    while bytes.count <= bytesMax, case let byte = getchar(), byte != EOF {
      bytes.append(UInt8(byte))
    }
    guard bytes.count <= bytesMax,
      let text = String(validating: bytes.dropFirst(UTF8Check.markLength(bytes)), as: UTF8.self)
    else {
      throw CommandError(
        "standard input must be one SQL statement in UTF-8, of at most 256 KiB",
        code: ExitCodes.badInput)
    }
    return text
  }
}
