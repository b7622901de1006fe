// Collects the old versions and delete markers from the pages of ListObjectVersions.
import NIOCore
import StorageCore

struct VersionListing: PagedListing {
  static let action = S3Request.Action.listVersions

  private(set) var nextQuery: [String: String]?
  private var versions: [ObjectVersion] = []
  private var markers: [ObjectVersion] = []
  private var positions: Set<[String]> = []
  private let root: String
  private let prefix: String

  /// Lists the keys that start with `root + prefix`. The resulting names are relative to `root`.
  init(root: String, prefix: String) {
    (self.root, self.prefix) = (root, root + prefix)
    nextQuery = ["versions": "", "prefix": self.prefix]
  }

  /// The markers come last, because deleting one would otherwise make an old version current again.
  var obsolete: [ObjectVersion] { versions + markers }

  mutating func add(_ body: ByteBuffer) -> Result<Void, S3Failure> {
    let document = XMLElement(content: body)
    // A service without versioning can ignore the parameter, and list the objects.
    if positions.isEmpty, document["ListBucketResult"] != nil, document["VersionId"] == nil {
      nextQuery = nil
      return .success(())
    }
    guard let page = document["ListVersionsResult"] ?? document["ListBucketResult"],
      let isTruncated = page["IsTruncated"]?.text.flatMap({ Bool($0) }),
      let old = entries(page.all("Version").filter { $0["IsLatest"]?.text == "false" }),
      let deletions = entries(page.all("DeleteMarker"))
    else { return .failure(.invalid("the response is not a complete listing of versions")) }
    if isTruncated {
      let next = ["NextKeyMarker", "NextVersionIdMarker"].map { page[$0]?.text ?? "" }
      guard !next[0].isEmpty, positions.count < Listing.pagesMax, positions.insert(next).inserted
      else { return .failure(.invalid("the listing of versions does not advance")) }
      nextQuery?["key-marker"] = next[0]
      nextQuery?["version-id-marker"] = next[1].isEmpty ? nil : next[1]
    } else {
      nextQuery = nil
    }
    versions += old
    markers += deletions
    return .success(())
  }

  /// Returns nil if an entry is invalid. A deletion with an empty ID would hit the current object.
  private func entries(_ elements: [XMLElement]) -> [ObjectVersion]? {
    var found: [ObjectVersion] = []
    for element in elements {
      guard let key = element["Key"]?.text, key.utf8.starts(with: prefix.utf8),
        let id = element["VersionId"]?.text, !id.isEmpty
      else { return nil }
      let name = String(decoding: key.utf8.dropFirst(root.utf8.count), as: UTF8.self)
      found.append(ObjectVersion(name: name, id: id))
    }
    return found
  }
}
