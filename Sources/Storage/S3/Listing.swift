// Collects the pages of a listing, which continue by token (ListObjectsV2) or by marker (ListObjects).
import NIOCore
import StorageCore
import Wire

protocol PagedListing: Sendable {
  static var action: S3Request.Action { get }
  /// The query of the next request, or nil once the listing is complete.
  var nextQuery: [String: String]? { get }
  /// Adds the response to `nextQuery`. A failure changes nothing, so the request can be retried.
  mutating func add(_ body: ByteBuffer) -> Result<Void, S3Failure>
}

/// The first request uses version 2. A service that knows only version 1 ignores that and responds without a token, so
/// the listing then continues by marker.
///
/// Invariant: each name appears once, although some services repeat the marker's entry on the next page.
struct Listing: PagedListing {
  static let action = S3Request.Action.list

  private(set) var objects: [ListedObject] = []
  private(set) var folders: [String] = []
  private(set) var nextQuery: [String: String]?

  private let root: String
  private let prefix: String
  private let delimiter: String?
  private var keys: Set<String> = []
  private var positions: Set<ListingPosition> = []

  /// A page normally has 1,000 objects.
  static let pagesMax = 10_000

  /// Lists the keys that start with `root + prefix`. The resulting names are relative to `root`.
  init(root: String, prefix: String, delimiter: String?) {
    self.root = root
    self.prefix = prefix
    self.delimiter = delimiter
    nextQuery = query(at: nil)
  }

  mutating func add(_ body: ByteBuffer) -> Result<Void, S3Failure> {
    guard let page = ListingPage(body, prefix: root + prefix) else {
      return .failure(.invalid("the response is not a complete listing"))
    }
    if let next = page.next {
      // A token can differ in every response, so the entries must show progress too. S3 can send empty pages.
      let entries = page.objects.map(\.key) + page.folders
      if positions.contains(next) || (!entries.isEmpty && entries.allSatisfy(keys.contains)) {
        let parameter = nextQuery?["marker"] == nil ? "continuation-token" : "marker"
        return .failure(
          .invalid("the service ignores the parameter `\(parameter)` and repeats a listing's page"))
      }
      guard positions.count + 1 < Self.pagesMax else {
        return .failure(.invalid("the listing has more than \(Self.pagesMax) pages"))
      }
      positions.insert(next)
    }
    for (key, bytes) in page.objects where keys.insert(key).inserted {
      objects.append(ListedObject(name: name(of: key), bytes: bytes))
    }
    for key in page.folders where keys.insert(key).inserted {
      folders.append(String(name(of: key).unicodeScalars.dropLast()))
    }
    nextQuery = page.next.map { query(at: $0) }
    return .success(())
  }

  private func name(of key: String) -> String {
    String(decoding: key.utf8.dropFirst(root.utf8.count), as: UTF8.self)
  }

  private func query(at position: ListingPosition?) -> [String: String] {
    var query = ["list-type": "2", "prefix": root + prefix]
    query["delimiter"] = delimiter
    switch position {
    case .token(let token): query["continuation-token"] = token
    case .marker(let marker):
      query["list-type"] = nil
      query["marker"] = marker
    case nil: break
    }
    return query
  }
}

private enum ListingPosition: Hashable, Sendable {
  case token(String)
  case marker(String)
}

/// One response, with whole keys.
private struct ListingPage {
  var objects: [(key: String, bytes: Int)] = []
  var folders: [String] = []
  /// Nil on the last page.
  var next: ListingPosition?

  /// Returns nil unless the whole page is valid, because a partial listing would look like missing objects.
  init?(_ body: ByteBuffer, prefix: String) {
    guard let result = XMLElement(content: body)["ListBucketResult"],
      let isTruncated = result["IsTruncated"]?.text.flatMap({ Bool($0) })
    else { return nil }
    for entry in result.all("CommonPrefixes") {
      guard let key = entry["Prefix"]?.text, key.utf8.starts(with: prefix.utf8) else { return nil }
      folders.append(key)
    }
    for entry in result.all("Contents") {
      guard let key = entry["Key"]?.text, key.utf8.starts(with: prefix.utf8),
        let bytes = entry["Size"]?.text.flatMap({ Int($0) }), bytes >= 0
      else { return nil }
      objects.append((key, bytes))
    }
    guard isTruncated else { return }
    if let token = result["NextContinuationToken"]?.text, !token.isEmpty {
      next = .token(token)
    } else if let marker = result["NextMarker"]?.text, !marker.isEmpty {
      next = .marker(marker)
    } else {
      // Version 1 may omit NextMarker, and then continues after the last entry. That requires sorted keys.
      let keys = objects.map(\.key)
      guard zip(keys, keys.dropFirst()).allSatisfy({ Self.precedes($0, $1) }),
        let last = (Array(keys.suffix(1)) + folders).max(by: Self.precedes)
      else { return nil }
      next = .marker(last)
    }
  }

  private static func precedes(_ left: String, _ right: String) -> Bool {
    left.utf8.lexicographicallyPrecedes(right.utf8)
  }
}
