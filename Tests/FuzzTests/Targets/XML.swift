// Fuzzes the XML reader of the S3 client, and the listings that are built on it.
import NIOCore

@testable import S3
@testable import StorageCore

/// Reads the input as a response, and uses its start as a key in a valid listing.
func fuzzXML(_ bytes: UnsafeRawBufferPointer) {
  // The bytes before the reader index must be ignored.
  var body = ByteBuffer(string: "<Key>")
  body.moveReaderIndex(to: body.writerIndex)
  body.writeBytes(bytes)
  let document = XMLElement(content: body)
  let tags = bytes.indices.filter { bytes[$0] == UInt8(ascii: "<") }
  for name in ["Key", "Version", "Code"] {
    let elements = document.all(name)
    let expected = contents(of: name, in: bytes, tags: tags)
    check(elements.map(\.content) == expected, "the elements are those of the model")
    check(document[name]?.content == expected.first, "a subscript returns the first element")
    for element in elements {
      // An invalid byte becomes U+FFFD, which has three.
      check(element.text?.utf8.count ?? 0 <= 3 * element.content.readableBytes, "text is bounded")
    }
  }
  checkPaging(Listing(root: "r/", prefix: "", delimiter: "/"), body) {
    $0.objects.count + $0.folders.count
  }
  checkPaging(VersionListing(root: "r/", prefix: ""), body) { listing in
    check(listing.obsolete.allSatisfy { !$0.id.isEmpty }, "a version has an ID")
    return listing.obsolete.count
  }
  checkRoundTrip(of: String(decoding: bytes.prefix(32), as: UTF8.self))
}

/// A model of `XMLElement.all`. `tags` has the position of each `<`.
private func contents(of name: String, in bytes: UnsafeRawBufferPointer, tags: [Int])
  -> [ByteBuffer]
{
  let (open, close) = (Array("<\(name)".utf8), Array("</\(name)>".utf8))
  var found: [ByteBuffer] = []
  var contentStart: Int?
  for tag in tags {
    let rest = bytes[tag...]
    if let start = contentStart {
      guard tag >= start, rest.starts(with: close) else { continue }
      found.append(ByteBuffer(bytes: bytes[start..<tag]))
      contentStart = nil
    } else if rest.starts(with: open), let next = rest.dropFirst(open.count).first,
      next == UInt8(ascii: ">") || next <= UInt8(ascii: " ")
    {
      guard let end = rest.firstIndex(of: UInt8(ascii: ">")) else { break }
      contentStart = end + 1
    }
  }
  return found
}

/// Responds to every request with the same page.
private func checkPaging<Pages: PagedListing>(
  _ listing: Pages, _ page: ByteBuffer, entryCount: (Pages) -> Int
) {
  var listing = listing
  for _ in 0..<2 where listing.nextQuery != nil {
    let before = (listing.nextQuery, entryCount(listing))
    let result = listing.add(page)
    let after = (listing.nextQuery, entryCount(listing))
    if case .failure = result { return check(before == after, "a rejected page changes nothing") }
  }
  check(listing.nextQuery == nil, "a repeated page cannot continue a listing")
}

private func checkRoundTrip(of name: String) {
  let entities: [Unicode.Scalar: String] = [
    "&": "&amp;", "<": "&lt;", ">": "&gt;", "\"": "&quot;", "'": "&apos;",
  ]
  let escaped = name.unicodeScalars.enumerated().map { index, scalar in
    switch index % 3 {
    case 0: entities[scalar] ?? String(scalar)
    case 1: "&#\(scalar.value);"
    default: "&#x\(String(scalar.value, radix: 16));"
    }
  }.joined()
  let page = """
    <ListBucketResult><IsTruncated>false</IsTruncated>
    <Contents><Key>r/\(escaped)</Key><Size>1</Size></Contents>
    <CommonPrefixes><Prefix>r/\(escaped)/</Prefix></CommonPrefixes></ListBucketResult>
    """
  var listing = Listing(root: "r/", prefix: "", delimiter: "/")
  _ = listing.add(ByteBuffer(bytes: page.utf8.dropLast()))
  check(listing.nextQuery != nil, "a truncated page is rejected")
  _ = listing.add(ByteBuffer(string: page))
  check(listing.objects.map(\.name) == [name], "a key round-trips")
  check(listing.folders == [name], "a folder round-trips")
}
