// Prints the results of a benchmark as a table or as JSON.
import Wire

struct BenchReport {
  private static let percentiles: [(name: String, perMille: Int)] = [
    ("p50", 500), ("p90", 900), ("p99", 990), ("p999", 999), ("max", 1000),
  ]

  let server: String
  let stream: String
  let workload: Workload
  /// The phases that ran to their end.
  var phases: [PhaseResult] = []
  var abortedBy: CommandError?
  var deletionError: CommandError?

  private var failures: [String] { phases.flatMap(\.failures) }

  /// The error that the command exits with.
  var error: CommandError? {
    abortedBy ?? (failures.isEmpty ? deletionError : CommandError(failures.joined(separator: "\n")))
  }

  private var warnings: [String] {
    var warnings = phases.flatMap(\.warnings)
    // The command exits with only one error, and the others must not be lost.
    if abortedBy != nil { warnings += failures }
    if let deletionError, abortedBy != nil || !failures.isEmpty {
      warnings.append(deletionError.description)
    }
    return warnings
  }

  func write(asJSON: Bool) {
    if !phases.isEmpty {
      if asJSON { Terminal.output.write(json: Array(document.text().utf8)) } else { writeTable() }
    }
    warnings.forEach(Messages.warning)
  }

  private func bytesPerSecond(_ tally: BenchTally) -> Int {
    Int(tally.recordsPerSecond * Double(workload.recordBytes))
  }

  // MARK: Text

  private func writeTable() {
    let settings = [
      "Records of \(Readable.bytes(workload.recordBytes))",
      "\(Readable.number(workload.batch)) per request", "concurrency \(workload.concurrency)",
      Readable.count(workload.shards, "shard"),
      workload.keys == 0 ? "no keys" : Readable.count(workload.keys, "key"),
    ]
    Terminal.output.write(settings.joined(separator: ", ") + ". Latencies are in milliseconds.\n\n")
    var table = Table([
      "PHASE", ">RECORDS", ">RECORDS/S", ">BYTES/S", ">P50", ">P90", ">P99", ">P99.9", ">MAX",
      ">429", ">ERRORS",
    ])
    for result in phases {
      let tally = result.tally
      let throughput = [
        result.phase.rawValue, Readable.number(tally.records),
        Readable.number(Int(tally.recordsPerSecond.rounded())),
        Readable.bytes(bytesPerSecond(tally)),
      ]
      let latencies = Self.percentiles.map {
        tally.latencies.microseconds(atPerMille: $0.perMille).map(Self.milliseconds) ?? ""
      }
      table.add(throughput + latencies + [tally.throttled, tally.errorCount].map(Readable.number))
    }
    table.write()
    let checks = phases.compactMap(\.isVerified)
    if error == nil, !checks.isEmpty {
      Terminal.output.write("\nThe readers received as many records as were appended.\n")
    }
  }

  /// "0.42", "1,250.00"
  private static func milliseconds(_ microseconds: Int) -> String {
    let hundredths = (microseconds + 5) / 10
    return "\(Readable.number(hundredths / 100)).\(hundredths / 10 % 10)\(hundredths % 10)"
  }

  // MARK: JSON

  private var document: JSONValue {
    let settings: JSONValue = [
      "duration": .string(DurationText.format(workload.duration)),
      "max_bytes": Self.number(workload.bytesMax),
      "concurrency": Self.number(workload.concurrency),
      "record_size": Self.number(workload.recordBytes),
      "batch": Self.number(workload.batch), "shards": Self.number(workload.shards),
      "keys": Self.number(workload.keys), "rate": Self.number(workload.rate),
      "threads": Self.number(workload.threads),
    ]
    return [
      "url": .string(server), "stream": .string(stream), "settings": settings,
      "phases": .object(JSONObject(phases.map { ($0.phase.rawValue, document(of: $0)) })),
      "warnings": .array(warnings.map(JSONValue.string)),
      "error": error.map { .string($0.reason) } ?? .null,
    ]
  }

  private func document(of result: PhaseResult) -> JSONValue {
    let tally = result.tally
    let errors = tally.errors.sorted { $0.key < $1.key }.map { ($0.key, Self.number($0.value)) }
    var fields: JSONObject = [
      "records": Self.number(tally.records),
      "bytes": Self.number(tally.records * workload.recordBytes),
      "elapsed_us": .integer(tally.elapsed.nanoseconds / 1000),
      "records_per_second": Self.number(Int(tally.recordsPerSecond.rounded())),
      "bytes_per_second": Self.number(bytesPerSecond(tally)),
      "throttled": Self.number(tally.throttled),
      "errors": .object(JSONObject(errors)),
      "client_cpu_percent": Self.number(Int(result.cpuUtilization * 100)),
      "client_saturated": .bool(result.isClientSaturated),
    ]
    if let schedule = result.schedule {
      let latencies = Self.percentiles.map {
        ($0.name, Self.number(tally.latencies.microseconds(atPerMille: $0.perMille)))
      }
      fields["latency_us"] = .object(JSONObject(latencies))
      fields["unsent_requests"] = Self.number(schedule.unsent)
      fields["reached_max_bytes"] = .bool(schedule.reachedByteLimit)
    }
    if let isVerified = result.isVerified { fields["verified"] = .bool(isVerified) }
    return .object(fields)
  }

  private static func number(_ value: Int?) -> JSONValue {
    value.map { .integer(Int64($0)) } ?? .null
  }
}
