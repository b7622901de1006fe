// A backup of the whole server, streamed at the client's pace.
import Engine
import NIOCore
import Wire

enum BackupHandler {
  static func take(_ request: Request) throws(Problem) {
    let allowsCorruption = try request.query(["allow_corrupt"]).flag("allow_corrupt") ?? false
    guard let backups = request.loop.gateway.attachedBackups else {
      throw Problem(
        .keptElsewhere,
        """
        This node stores its records in NATS. Use the NATS tools to back up the NATS streams whose \
        names start with millrace_. See docs/cluster.md.
        """)
    }
    BackupAnswer(request, allowsCorruption: allowsCorruption).start(backups)
  }
}

/// What keeps it from getting to the archive's end breaks the answer off, so that the client sees it.
private final class BackupAnswer {
  private static let pieceBytes = 512 << 10
  /// What a piece may get beyond its size: a file's head, or the archive's end.
  private static let headBytesMax = 8 << 10

  private let request: Request
  private let exchange: any Exchange
  private let allowsCorruption: Bool
  private var backup: Backup?
  private var isReading = false
  private var isOver = false
  private var bytes = 0

  init(_ request: Request, allowsCorruption: Bool) {
    self.allowsCorruption = allowsCorruption
    self.request = request
    exchange = request.exchange
  }

  private var confined: Confined<BackupAnswer> { Confined(self, to: request.executor) }

  private var headers: Headers {
    let name = RFC3339.text(request.loop.gateway.clock.now).prefix(19).map { $0 == ":" ? "-" : $0 }
    return Headers([
      ("content-type", "application/x-tar"), ("cache-control", "no-store"),
      ("content-disposition", "attachment; filename=\"millrace-\(String(name)).tar\""),
    ])
  }

  func start(_ backups: Backups) {
    if request.isHead { return request.respondHead(200, headers) }
    exchange.onClose = { [self] in leave() }
    let answer = confined
    Task.detached {
      let result: Result<Backup, BackupFailure>
      do throws(BackupFailure) {
        result = .success(
          try await backups.begin { failure in
            answer.executor.execute { answer.value.fail(Problem(failure)) }
          })
      } catch {
        result = .failure(error)
      }
      answer.executor.execute { answer.value.began(result) }
    }
  }

  private func began(_ result: Result<Backup, BackupFailure>) {
    switch result {
    case .success(let backup):
      guard !isOver else { return backup.end() }
      self.backup = backup
      pump()
    case .failure(let failure): fail(Problem(failure))
    }
  }

  private func pump() {
    guard let backup, !isOver, !isReading,
      exchange.unsentBytes <= request.loop.tails.settings.unsentBytesMax
    else { return }
    isReading = true
    let answer = confined
    backup.executor.execute { [allowsCorruption] in
      var failure: Problem?
      let piece = BodyChunk.unlessEmpty(bytesHint: Self.pieceBytes) { buffer in
        do throws(BackupFailure) {
          try backup.read(into: &buffer, bytesMax: Self.pieceBytes - Self.headBytesMax)
        } catch {
          failure = Problem(error)
        }
      }
      // The chunk is withheld, because it may contain the end of the archive, which marks the backup as complete.
      if !allowsCorruption, let corruption = backup.firstCorruption {
        failure = Problem(corruption.error)
      }
      let damaged = piece == nil ? backup.damaged : []
      answer.executor.execute { [failure] in
        answer.value.read(piece, failure, damaged)
      }
    }
  }

  private func read(_ piece: BodyChunk?, _ failure: Problem?, _ damaged: [String]) {
    isReading = false
    guard !isOver else { return }
    if let failure { return fail(failure) }
    guard let piece else { return finish(damaged) }
    // The status is sent with the first chunk, so that an early failure still gets a problem document.
    if bytes == 0 {
      request.start(200, headers)
      exchange.onDrain = { [self] in pump() }
    }
    bytes += piece.bytes.readableBytes
    exchange.write(piece)
    pump()
  }

  private func finish(_ damaged: [String]) {
    let (backup, answer) = (backup, confined)
    self.backup = nil
    leave()
    // Whoever has it to its end may ask for the next one at once.
    backup?.end { answer.executor.execute { answer.value.exchange.finish() } }
    let logger = request.loop.gateway.logger
    logger.notice("backup completed", metadata: ["bytes": "\(bytes)"])
    guard !damaged.isEmpty else { return }
    logger.warning(
      """
      the backup includes corrupt files from the data directory; run millrace verify to see which \
      records are lost
      """,
      metadata: ["files": "\(damaged.count)", "first": "\(damaged[0])"])
  }

  private func fail(_ problem: Problem) {
    guard !isOver else { return }
    let isStarted = bytes > 0
    leave()
    guard isStarted else { return request.fail(problem) }
    request.loop.gateway.logger.warning(
      "backup aborted: \(problem.detail)", metadata: ["bytes": "\(bytes)"])
    exchange.abort()
  }

  private func leave() {
    guard !isOver else { return }
    isOver = true
    backup?.end()
    exchange.onDrain = nil
    exchange.onClose = nil
  }
}

extension Problem {
  fileprivate init(_ failure: BackupFailure) {
    switch failure {
    case .isRunning:
      self.init(.backupRunning, "Another backup is in progress. Retry after it finishes.")
      retryAfter = .seconds(10)
    case .stopping: self = .stopping
    case .noQuiet:
      self.init(.overloaded, "The disk is too busy to start a backup. Retry later.")
    case .noSpace:
      self.init(
        .diskFull,
        "The disk is running out of space, because files deleted during a backup are kept until "
          + "the backup finishes.")
    case .failed(let reason):
      self.init(.storageFailed, "The backup failed: \(reason)")
    }
  }
}
