// Creates a stream for the first append to it.
import GatewayCore
import Wire

/// A token with the scope `streams:create` for the name creates a missing stream without asking. Other clients, such as
/// administrators, must send `create=true`, so that a mistyped name remains an error for them.
struct CreateOnAppend {
  /// The query parameters of an append that describe its stream. They have no effect if the stream exists.
  static let parameters = ["create"] + LifecycleDocument.names
  /// All query parameters of an append to a whole stream.
  static let known = AppendOptions.names + parameters

  private let name: String
  private var fields = StreamFields()

  /// Returns nil if the request must not create its stream.
  /// - Throws: `forbidden` if the request asks for that without the right.
  /// - Parameter deadLetterStream: Creates this stream instead of the request's own, with default settings.
  init?(_ request: Request, deadLetterStream: String? = nil) throws(Problem) {
    name = if let deadLetterStream { deadLetterStream } else { try request.name() }
    let hasScope = request.access.scopes.mention(.createStreams, on: name)
    guard hasScope || request.head.query?.contains("create=") == true else { return nil }
    let query = try request.query(Self.known)
    guard try query.flag("create") ?? hasScope else { return nil }
    try request.require([.createStreams, .manageStreams], on: name)
    fields.createdBy = request.access.holder
    guard deadLetterStream == nil else { return }
    try LifecycleDocument.rejectProtocolHeaders(of: request, use: "query parameter")
    fields.lifecycle = try LifecycleDocument.fields(in: query, now: request.loop.gateway.clock.now)
  }

  /// Rejects invalid values in an append to a stream that exists, so that they do not work only by luck.
  static func check(_ query: Query?) throws(Problem) {
    guard let query else { return }
    _ = try query.flag("create")
    _ = try LifecycleDocument.fields(in: query, now: Timestamp(milliseconds: .min))
  }

  /// A stream with the requested settings that is not in the catalog, to validate the append first.
  func placeholder(for request: Request) -> Stream {
    var lifecycle = StreamLifecycle()
    fields.lifecycle.contentType.patch(&lifecycle.contentType)
    return .placeholder(name, lifecycle, on: request.executor)
  }

  /// Creates the stream unless another request has just done so, and calls `append` with it.
  func create(
    for request: Request, then append: @escaping (Request, Stream) throws(Problem) -> Void
  ) throws(Problem) {
    try request.holdStream(name)
    var isClosed = false
    request.exchange.onClose = { isClosed = true }
    let proceed = Confined(
      { (result: Result<Stream, CatalogError>) in
        request.quotaHold = nil
        // A disconnect releases the request body.
        guard !isClosed else { return }
        request.exchange.onClose = nil
        do throws(Problem) {
          switch result {
          case .success(let stream): try append(request, stream)
          case .failure(.alreadyExists):
            throw Problem(.catalogFailed, "The stream was deleted concurrently. Retry the request.")
          // The append has not begun, whatever became of the stream.
          case .failure(.failed(let reason, _)): throw Problem(.catalogFailed, reason)
          case .failure(let error): throw Problem(error, of: .stream)
          }
        } catch {
          request.fail(error)
        }
      }, to: request.executor)
    request.loop.gateway.handlers.findOrCreateStream(name, fields, request.executor) {
      proceed.value($0)
    }
  }
}
