// Reads the inputs of an append into batches and hands them to the uploader, until all is on the server's disk.
import Glibc
import NIOCore
import Wire

final class Appender {
  /// A batch is sent when it holds so much.
  private static let batchBytes = 1 << 20
  private static let batchRecords = 5000
  /// Or when nothing more comes for a moment.
  private static let linger = Duration.milliseconds(40)

  struct Settings {
    var stream: String
    var incarnation: String
    var files: [String]
    var format: InputFormat?
    var table = TableOptions()
    var encoding: TextEncoding?
    var key: JSONPointer?
    var patience: Duration
    /// What of the flags changes the records, as text.
    var fingerprint: String
  }

  private enum News { case full, starved, finished }

  private let settings: Settings
  private let client: Client
  private let resumption: Resumption?
  private let uploader: Uploader
  private let progress: Progress

  /// Batches of the run before that are to be cut as they were.
  private var planned: [Mark] = []
  private var mark = Mark()
  private var batch: Batch
  private var text: InputText?
  private var reader: (any RecordReader)?
  private var isPrepared = false
  private var bytesOfEarlierFiles = 0
  /// What is wrong with the input; what comes before it is appended first.
  private var fault: CommandError?
  private(set) var damagedLines = 0
  private(set) var hasCommaNumbers = false
  private(set) var mixedColumn: String?

  var appended: Int { uploader.confirmed }
  /// Appended by runs before this one.
  let recordsBefore: Int

  init(_ client: Client, _ settings: Settings, _ resumption: Resumption?, bytesTotal: Int?) {
    self.client = client
    self.settings = settings
    self.resumption = resumption
    progress = Progress(bytesTotal: bytesTotal)
    let place = resumption?.place
    // What may have been sent is sent again under the same name.
    let isSame = place.map { !$0.ends.isEmpty } ?? false
    var random = SystemRandomNumberGenerator()
    let name = "cli-\(String(random.next(), radix: 36))\(String(random.next(), radix: 36))"
    uploader = Uploader(
      client, stream: settings.stream, key: settings.key,
      producer: isSame ? place?.producer ?? name : name,
      sequence: isSame ? place?.sequence ?? 0 : 0,
      patience: settings.patience)
    mark = place?.start ?? Mark()
    recordsBefore = mark.records
    planned = place?.ends ?? []
    batch = Batch(after: mark)
    client.willPrint = { [progress] in progress.clear() }
  }

  // MARK: Running

  func run() throws(CommandError) {
    defer {
      progress.clear()
      client.willPrint = nil
    }
    do throws(CommandError) {
      try goOn()
      try move()
    } catch {
      guard error.signal != nil else { throw error }
      try end(after: error)
    }
    if let fault = uploader.failure ?? fault { throw noted(fault) }
    resumption?.remove()
  }

  private func move() throws(CommandError) {
    while true {
      let news = fault == nil && uploader.failure == nil ? build() : .finished
      let isDue =
        news != .starved || uploader.isIdle
        || batch.since.map { Clock.now - $0 >= Self.linger } ?? false
      let isReady = batch.count > 0 && isDue && uploader.failure == nil
      let isSent = isReady && uploader.takes(batch)
      if isSent { send() }
      if news == .finished, uploader.isIdle { return }
      progress.show(
        records: uploader.confirmed, bytes: uploader.bytesConfirmed, before: recordsBefore)
      if isReady, !isSent {
        try uploader.turn(for: .seconds(1))
      } else if news == .full {
        // There is more to read; what is under way moves on meanwhile.
        try uploader.turn(for: .zero)
      } else {
        let left = batch.since.map { max(.zero, Self.linger - (Clock.now - $0)) }
        let watched = news == .starved ? text?.descriptor : nil
        try uploader.turn(for: left ?? .seconds(1), watching: watched)
      }
    }
  }

  private func send() {
    if !planned.isEmpty { planned.removeFirst() }
    let first = uploader.underWay.first
    save(
      first?.start ?? batch.start, sequence: first?.sequence ?? uploader.nextSequence,
      ends: uploader.underWay.map(\.end) + [batch.end] + planned)
    uploader.send(batch)
    batch = Batch(after: batch.end)
  }

  private func save(_ start: Mark, sequence: Int = 0, ends: [Mark] = []) {
    resumption?.save(
      Resumption.Place(
        incarnation: settings.incarnation, options: settings.fingerprint,
        producer: uploader.producer, sequence: sequence, start: start, ends: ends))
  }

  /// After Ctrl-C: what was read from a pipe is not lost, if the server takes it soon. Files keep what was not sent.
  private func end(after signal: CommandError) throws(CommandError) {
    client.isShuttingDown = true
    let deadline = Clock.now + .seconds(5)
    var isRead = resumption != nil
    if isRead { batch = Batch(after: batch.start) }
    while uploader.failure == nil, Clock.now < deadline {
      if !isRead { isRead = build() != .full }
      if batch.count > 0, uploader.takes(batch) { send() }
      if isRead, batch.count == 0, uploader.isIdle { break }
      try uploader.turn(for: .milliseconds(100))
    }
    progress.clear()
    if uploader.isIdle, uploader.failure == nil { save(batch.start) }
    Terminal.error.write(
      "millrace: interrupted: \(Readable.count(appended, "record")) appended"
        + (resumption == nil ? "\n" : "; run the same command again to resume\n"))
    throw signal
  }

  /// With how far it got, and how to go on.
  private func noted(_ fault: CommandError) -> CommandError {
    var fault = fault
    if fault.problem?.code == "sequence_reused" {
      return CommandError(
        "cannot resume: the files or options have changed since the interrupted run",
        hint:
          "Use --restart to append everything, which duplicates the records that were already "
          + "appended.")
    }
    if let refused = uploader.refused, fault.problem?.status == 413 {
      let file = settings.files[min(refused.start.file, settings.files.count - 1)]
      let last = max(refused.start.line, refused.end.line - 1)
      let lines = last > refused.start.line ? "\(refused.start.line)-\(last)" : "\(last)"
      fault.reason = "\(file == "-" ? "standard input" : file):\(lines): \(fault.reason)"
    }
    if uploader.failure == nil {
      save(batch.start)
    } else if let refused = uploader.refused {
      save(refused.start)
    }
    let count = uploader.confirmed + recordsBefore
    guard count > 0 else { return fault }
    var note =
      "\(Readable.count(count, "record")) \(count == 1 ? "was" : "were") appended before this error."
    if resumption != nil { note += " Fix the problem, then run the same command again to resume." }
    fault.hint = (fault.hint.map { $0 + "\n" } ?? "") + note
    return fault
  }

  // MARK: Reading

  /// Reads records into the batch until it is full, nothing is there, or all is read.
  private func build() -> News {
    do throws(CommandError) {
      while true {
        if isFull { return .full }
        guard let text = try opened() else { return .finished }
        guard let reader = try prepared(text) else {
          if try text.fill() == .nothingYet { return .starved }
          continue
        }
        let before = batch.body.writerIndex
        switch try reader.next(text, into: &batch.body) {
        case .wantsMore: if try text.fill() == .nothingYet { return .starved }
        case .ended: closeFile()
        case .record: try add(text, reader, from: before)
        }
      }
    } catch {
      // Half a record may have been written.
      fault = error
      return .finished
    }
  }

  private var isFull: Bool {
    if let end = planned.first {
      guard
        batch.end.file > end.file || (batch.end.file == end.file && batch.end.offset >= end.offset)
      else { return false }
      return true
    }
    return batch.body.readableBytes >= Self.batchBytes || batch.count >= Self.batchRecords
  }

  private func add(_ text: InputText, _ reader: any RecordReader, from start: Int)
    throws(CommandError)
  {
    let bytes = batch.body.writerIndex - start
    if let key = settings.key {
      do throws(CommandError) { try check(key, text, reader, from: start) } catch {
        batch.body.moveWriterIndex(to: start)
        throw error
      }
    }
    batch.count += 1
    batch.largestRecord = max(batch.largestRecord, bytes)
    if batch.since == nil { batch.since = Clock.now }
    batch.bytesRead = bytesOfEarlierFiles + text.bytesRead
    mark = Mark(
      file: mark.file, offset: text.offset, line: text.line, checksum: text.checksum,
      records: mark.records + 1)
    batch.end = mark
  }

  /// What the server would refuse, together with all that is in the same request.
  private func check(
    _ key: JSONPointer, _ text: InputText, _ reader: any RecordReader, from start: Int
  ) throws(CommandError) {
    let isKey = batch.body.withUnsafeReadableBytes { all in
      let record = all[slice: (start - batch.body.readerIndex)..<(all.count - 1)]
      guard let place = JSONScanner.locate(key, in: record) else { return false }
      return !"{[n".utf8.contains(record[place.lowerBound])
    }
    guard !isKey else { return }
    let field = "\(key)".split(separator: "/").joined(separator: ".")
    throw text.fault(
      "the --key field \"\(field)\" is missing or invalid", line: reader.line,
      hint:
        "Every record must have this field or column. Its value must be a string, a number or a "
        + "boolean.")
  }

  private func opened() throws(CommandError) -> InputText? {
    if let text { return text }
    guard mark.file < settings.files.count else { return nil }
    let opened = try InputText(settings.files[mark.file], encoding: settings.encoding)
    text = opened
    return opened
  }

  private func prepared(_ text: InputText) throws(CommandError) -> (any RecordReader)? {
    if isPrepared { return reader }
    if reader == nil {
      if text.isEmpty, !text.isEnded { return nil }
      if text.offset == 0 {
        // A character of three bytes, which may come in parts.
        if text.window.count < 3, !text.isEnded { return nil }
        text.skipMark()
      }
      var format = settings.format
      if format == nil {
        let named = InputFormat.ofFile(settings.files[mark.file])
        let isTable = named == .csv || named == .tsv
        format =
          isTable ? named : try FormatGuess.format(text, isNamedLines: named == .ndjson)
      }
      guard let format else { return nil }
      reader = Self.reader(format, settings.table)
    }
    guard let reader, try reader.prepare(text) else { return nil }
    isPrepared = true
    return reader
  }

  private static func reader(_ format: InputFormat, _ table: TableOptions) -> any RecordReader {
    switch format {
    case .ndjson: LineValueReader()
    case .json: ValueReader()
    case .lines: TextLineReader()
    case .csv: TableReader(table, isTabbed: false)
    case .tsv: TableReader(table, isTabbed: true)
    }
  }

  private func closeFile() {
    damagedLines += (reader as? TextLineReader)?.damagedCount ?? 0
    if let table = reader as? TableReader {
      hasCommaNumbers = hasCommaNumbers || table.hasCommaNumbers
      mixedColumn = mixedColumn ?? table.mixedColumn
    }
    bytesOfEarlierFiles += text?.fileBytes ?? text?.bytesRead ?? 0
    (text, reader, isPrepared) = (nil, nil, false)
    mark = Mark(file: mark.file + 1, records: mark.records)
    batch.end = mark
  }

  // MARK: Going on

  /// Opens the file in which the run before broke off, and goes where that was.
  private func goOn() throws(CommandError) {
    let place = mark
    guard place.offset > 0, let text = try opened() else { return }
    while try prepared(text) == nil { if try text.fill() == .ended, text.isEmpty { break } }
    let isThere =
      text.offset <= place.offset
      ? try text.skip(to: place.offset, line: place.line) : false
    guard isThere, text.checksum == place.checksum else {
      throw CommandError(
        "cannot resume: \(text.name) has changed since the interrupted run",
        hint:
          "Use --restart to append everything, which duplicates the records that were already "
          + "appended.")
    }
    reader?.leap()
  }
}
