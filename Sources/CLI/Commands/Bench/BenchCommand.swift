// `millrace bench`: measures a server's throughput and latency on a temporary stream.
import ArgumentParser
import Wire

struct BenchCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "bench",
    abstract: "Measure a server's throughput and latency on a temporary stream.",
    discussion: """
        millrace bench
        millrace bench --batch 100 --record-size 200 --shards 8 --keys 1000
        millrace bench --phases live --rate 2000 --duration 1m --json

      The append phase measures appends, the read phase reads those records back, and the live \
      phase measures the end-to-end latency from an append to a live reader. Without --rate, the \
      command uses all the capacity that it can get, which slows down the server's other clients.

      The stream has a random name and is deleted at the end, also after an error or Ctrl-C. A \
      token needs the scopes streams:manage, streams:append and streams:read for that name.

      The command exits with 1 if a request failed with anything other than 429, or if it did not \
      read as many records as it appended. If it cannot connect, it stops at once and exits with 2.

      \(ExitCodes.help)
      """)

  @OptionGroup var options: WorkloadOptions
  @Option(
    help: ArgumentHelp(
      """
      Start of the temporary stream's name. The default is `bench-`, preceded by the prefix that \
      the token is restricted to, if any.
      """, valueName: "TEXT"))
  var prefix: String?
  @Flag(help: "Print the results as JSON.") var json = false
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func validate() throws {
    _ = try options.workload()
    if let prefix, !ResourceName.isValid(TemporaryStream.randomName(prefix: prefix)) {
      throw ValidationError("--prefix does not give a valid stream name. \(ResourceName.rule)")
    }
  }

  func execute() throws(CommandError) {
    guard let workload = try? options.workload() else {
      preconditionFailure("validate() checks the options")
    }
    let client = Client(try serverOptions.server())
    let stream = try TemporaryStream(client, prefix: prefix)
    Messages.notice(
      "writing up to \(Readable.bytes(workload.bytesMax)) to the temporary stream \(stream.name) "
        + "on \(client.server.url)")
    let progress = StatusLine()
    client.willPrint = progress.clear
    var report = BenchReport(server: client.server.url, stream: stream.name, workload: workload)
    do throws(CommandError) {
      try stream.create(for: workload)
      if workload.phases.contains(where: { $0 != .append }) { try stream.checkReadAccess() }
      let runner = PhaseRunner(client: client, stream: stream, workload: workload, line: progress)
      try runner.run { report.phases.append($0) }
    } catch {
      report.abortedBy = error
      if error.problem?.status == 403 {
        report.abortedBy?.hint =
          "The token needs streams:manage, streams:append and streams:read for a prefix, such as "
          + "streams:manage:bench-*. To choose the prefix, use --prefix."
      }
    }
    // The deletion precedes all output, because a write to a closed terminal or pipe ends the process.
    report.deletionError = stream.delete()
    progress.clear()
    report.write(asJSON: json)
    if let error = report.error { throw error }
  }
}
