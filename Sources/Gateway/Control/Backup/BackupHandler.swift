// Streams a backup of the whole server or cluster, as fast as the client reads it.
import Engine
import NIOCore
import Wire

enum BackupHandler {
  static func take(_ request: Request) throws(Problem) {
    let allowsCorruption = try request.query(["allow_corrupt"]).flag("allow_corrupt") ?? false
    guard let backups = request.loop.gateway.attachedBackups else {
      throw Problem(.keptElsewhere, "This server provides no backups.")
    }
    BackupResponse(request, allowsCorruption: allowsCorruption).start(backups.source)
  }
}

/// A failure after the response has started aborts the connection, so the client cannot mistake the archive for a
/// complete one.
private final class BackupResponse: ResponseProducer {
  private static let chunkBytes = 512 << 10
  /// The space reserved in each chunk for a tar file header or the archive's trailer.
  private static let overheadBytesMax = 8 << 10

  private let request: Request
  let exchange: any Exchange
  private let allowsCorruption: Bool
  private var backup: Backup?
  private var isReading = false
  private var isFinished = false
  private var bytes = 0

  init(_ request: Request, allowsCorruption: Bool) {
    self.allowsCorruption = allowsCorruption
    self.request = request
    exchange = request.exchange
  }

  var settings: TailSettings { request.loop.tailSettings }
  private var confined: Confined<BackupResponse> { Confined(self, to: request.executor) }

  private var headers: Headers {
    let name = RFC3339.text(request.loop.gateway.clock.now).prefix(19).map { $0 == ":" ? "-" : $0 }
    return Headers([
      ("content-type", "application/x-tar"), ("cache-control", "no-store"),
      ("content-disposition", "attachment; filename=\"millrace-\(String(name)).tar\""),
    ])
  }

  func start(_ backups: any BackupSource) {
    if request.isHead { return request.respondHead(200, headers) }
    listen()
    let response = confined
    Task.detached {
      let result: Result<Backup, BackupFailure>
      do throws(BackupFailure) {
        result = .success(
          try await backups.begin { failure in
            response.executor.execute { response.value.fail(Problem(failure)) }
          })
      } catch {
        result = .failure(error)
      }
      response.executor.execute { response.value.began(result) }
    }
  }

  private func began(_ result: Result<Backup, BackupFailure>) {
    switch result {
    case .success(let backup):
      guard !isFinished else { return backup.end() }
      self.backup = backup
      pump()
    case .failure(let failure): fail(Problem(failure))
    }
  }

  func pump() {
    guard let backup, !isFinished, !isReading, !isSlow else { return }
    isReading = true
    let response = confined
    backup.executor.execute { [allowsCorruption] in
      var failure: Problem?
      let chunk = BodyChunk.unlessEmpty(bytesHint: Self.chunkBytes) { buffer in
        do throws(BackupFailure) {
          try backup.read(into: &buffer, bytesMax: Self.chunkBytes - Self.overheadBytesMax)
        } catch {
          failure = Problem(error)
        }
      }
      // The chunk is withheld, because it may contain the end of the archive, which marks the backup as complete.
      if !allowsCorruption, let corruption = backup.firstCorruption {
        failure = Problem(corruption.error)
      }
      let corruptFiles = chunk == nil ? backup.damaged : []
      response.executor.execute { [failure] in
        response.value.read(chunk, failure, corruptFiles)
      }
    }
  }

  private func read(_ chunk: BodyChunk?, _ failure: Problem?, _ corruptFiles: [String]) {
    isReading = false
    guard !isFinished else { return }
    if let failure { return fail(failure) }
    guard let chunk else { return finish(corruptFiles) }
    // The status is sent with the first chunk, so that an early failure still gets a problem document.
    if bytes == 0 { request.start(200, headers) }
    bytes += chunk.bytes.readableBytes
    exchange.write(chunk)
    pump()
  }

  private func finish(_ corruptFiles: [String]) {
    let (backup, response) = (backup, confined)
    self.backup = nil
    close()
    // Release the backup before finishing the response, so that the client can start the next one immediately.
    let gateway = request.loop.gateway
    backup?.end {
      let finish: @Sendable () -> Void = { response.value.exchange.finish() }
      guard corruptFiles.isEmpty, let backups = gateway.attachedBackups else {
        return response.executor.execute(finish)
      }
      backups.recordCompletion(at: gateway.clock.now, on: response.executor, then: finish)
    }
    let logger = gateway.logger
    logger.notice("backup completed", metadata: ["bytes": "\(bytes)"])
    guard !corruptFiles.isEmpty else { return }
    logger.warning(
      """
      the backup includes corrupt files from the data directory; run millrace verify to see which \
      records are lost
      """,
      metadata: ["files": "\(corruptFiles.count)", "first": "\(corruptFiles[0])"])
  }

  private func fail(_ problem: Problem) {
    guard !isFinished else { return }
    let isStarted = bytes > 0
    close()
    guard isStarted else { return request.fail(problem) }
    request.loop.gateway.logger.warning(
      "backup aborted: \(problem.detail)", metadata: ["bytes": "\(bytes)"])
    exchange.abort()
  }

  func close() {
    guard !isFinished else { return }
    isFinished = true
    backup?.end()
    exchange.removeCallbacks()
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
