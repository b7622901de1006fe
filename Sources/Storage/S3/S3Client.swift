// Implements `ObjectStore` with the S3 operations PutObject, GetObject, DeleteObject, ListObjects and
// ListObjectVersions.
import HTTPTransport
import NIOCore
import StorageCore
import Synchronization
import Wire

/// Reads and writes have separate threads and connections, so that uploads cannot delay reads. Each error names its
/// cause and the next step.
package final class S3Client: ObjectStore {
  package let url: BucketURL
  package let endpoint: S3Endpoint
  private let reads: RequestQueue
  private let writes: RequestQueue
  private let session: RoleSession?

  private static let readLimits = RequestQueue.Limits(connections: 16, deadline: .seconds(9))
  private static let writeLimits = RequestQueue.Limits(connections: 8, deadline: .seconds(60))
  package static let connectionsMax = readLimits.connections + writeLimits.connections

  /// Starts the threads, but sends no request.
  package init(
    _ address: BucketAddress, credentials: S3Credentials, trust: TrustStore, userAgent: String
  ) {
    url = address.url
    endpoint = address.endpoint
    session = credentials.session
    reads = RequestQueue(
      name: "s3-read", Self.readLimits, address, credentials, trust: trust, userAgent: userAgent)
    writes = RequestQueue(
      name: "s3-write", Self.writeLimits, address, credentials, trust: trust, userAgent: userAgent)
  }

  /// Fails all current and future requests without waiting for the bucket.
  package func stop() {
    stopReads()
    writes.stop()
    session?.stop()
  }

  package func stopReads() { reads.stop() }

  /// Calls `warn` when the renewal of a role's credentials starts to fail, which is normally long before they expire.
  package func reportRenewalFailures(to warn: @escaping @Sendable (String) -> Void) {
    session?.reportFailures(to: warn)
  }

  package func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    let headers = ["content-type": "application/octet-stream"]
    writes.send(
      S3Request(action: .put, name: name, headers: headers, body: body),
      decode: { response in
        // A proxy's maintenance page can have status 200, and must not count as a stored object.
        response.headers["etag"] != nil && response.body.readableBytes == 0
          ? .success(()) : .failure(.invalid("the response does not confirm the upload"))
      }, reply: deliver("write to", name, on: executor, reply))
  }

  package func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    if range?.isEmpty == true { return executor.execute { reply(.success(ByteBuffer())) } }
    var request = S3Request(action: .get, name: name)
    request.headers["range"] = range.map { "bytes=\($0.lowerBound)-\($0.upperBound - 1)" }
    reads.send(
      request, decode: { Self.bytes(in: range, of: $0) },
      reply: deliver("read from", name, on: executor, reply))
  }

  package func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>) {
    delete(
      S3Request(action: .delete, name: name), deliver("delete from", name, on: executor, reply))
  }

  package func delete(
    _ version: ObjectVersion, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    delete(
      S3Request(action: .deleteVersion, name: version.name, query: ["versionId": version.id]),
      deliver("delete old object versions from", version.name, on: executor, reply))
  }

  private func delete(
    _ request: S3Request, _ finish: @escaping @Sendable (Result<Void, S3Failure>) -> Void
  ) {
    writes.send(
      request,
      decode: { response -> Result<Void, S3Failure> in
        response.body.readableBytes == 0
          ? .success(()) : .failure(.invalid("the response does not confirm the deletion"))
      }, reply: { finish($0.flatMapError { $0.kind == .missing ? .success(()) : .failure($0) }) })
  }

  package func list(
    _ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>
  ) {
    let finish = deliver("list", prefix, on: executor, reply)
    complete(PendingListing(Listing(root: url.prefix, prefix: prefix, delimiter: nil))) {
      finish($0.map(\.objects))
    }
  }

  /// Replies with the distinct first components of all names, without listing the objects.
  package func listFolders(on executor: any Executor, reply: @escaping Reply<[String]>) {
    let finish = deliver("list", "", on: executor, reply)
    complete(PendingListing(Listing(root: url.prefix, prefix: "", delimiter: "/"))) {
      finish($0.map(\.folders))
    }
  }

  /// A refusal counts as an empty listing unless the bucket has shown versions, so other buckets need no permission.
  package func listOldVersions(
    _ prefix: String, on executor: any Executor, reply: @escaping Reply<[ObjectVersion]>
  ) {
    let finish = deliver("list old object versions in", prefix, on: executor, reply)
    complete(PendingListing(VersionListing(root: url.prefix, prefix: prefix))) { [self] result in
      guard case .failure(let failure) = result, let (status, code) = failure.response else {
        return finish(result.map(\.obsolete))
      }
      let hasVersions = [reads, writes].contains { $0.hasSeenVersion.load(ordering: .relaxed) }
      let isRefused = code == "AccessDenied" || code == "MethodNotAllowed"
      finish(status == 501 || isRefused && !hasVersions ? .success([]) : .failure(failure))
    }
  }

  private func complete<Pages>(
    _ pending: PendingListing<Pages>, reply: @escaping @Sendable (Result<Pages, S3Failure>) -> Void
  ) {
    guard let query = pending.listing.withLock({ $0.nextQuery }) else {
      return reply(.success(pending.listing.withLock { $0 }))
    }
    reads.send(
      S3Request(action: Pages.action, query: query),
      decode: { response -> Result<Void, S3Failure> in
        pending.listing.withLock { $0.add(response.body) }
      },
      reply: { result in
        if case .failure(let failure) = result { return reply(.failure(failure)) }
        self.complete(pending, reply: reply)
      })
  }

  private static func bytes(in range: Range<Int>?, of response: OutboundAnswer)
    -> Result<ByteBuffer, S3Failure>
  {
    let body = response.body
    if let received = response.headers["content-range"], let range {
      guard received.hasPrefix("bytes \(range.lowerBound)-"), body.readableBytes <= range.count
      else { return .failure(.invalid("the response has another range than the request")) }
      return body.readableBytes == range.count ? .success(body) : .failure(.shortObject)
    }
    guard response.status == 200, response.headers["content-type"]?.contains("html") != true else {
      return .failure(.invalid("the response is not the object"))
    }
    guard let range else { return .success(body) }
    // The service ignored the Range header. A slice would keep the whole object in memory.
    guard let part = body.getBytes(at: body.readerIndex + range.lowerBound, length: range.count)
    else { return .failure(.shortObject) }
    return .success(ByteBuffer(bytes: part))
  }

  private func deliver<Value: Sendable>(
    _ verb: String, _ name: String, on executor: any Executor, _ reply: @escaping Reply<Value>
  ) -> @Sendable (Result<Value, S3Failure>) -> Void {
    { [url] result in
      let result = result.mapError { failure -> ObjectError in
        failure.kind == .missing
          ? .missing(name) : .failed("cannot \(verb) the bucket \(url): \(failure.reason)")
      }
      executor.execute { reply(result) }
    }
  }
}

/// Shares a listing between the callbacks of its requests, so that a page does not copy the earlier ones.
private final class PendingListing<Pages: PagedListing>: Sendable {
  let listing: Mutex<Pages>

  init(_ pages: Pages) { listing = Mutex(pages) }
}
