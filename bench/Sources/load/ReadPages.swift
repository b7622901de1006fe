// Measures how fast one connection reads a stream's history in JSON pages.
import CLinux
import Glibc

/// Reads the stream at `path` from its start to its end, `passes` times, and fails unless each pass has `records`
/// records.
enum ReadPages {
  static func run(_ options: Options) -> Report {
    let path = options.text("path")
    let records = options.integer("records")
    let passes = options.integer("passes", 1)
    let reader = BodyReader(port: options.integer("port"))
    let window = Window.opened(options)

    let separator = path.contains("?") ? "&" : "?"
    var page: [UInt8] = []
    var bytes = 0
    var requests = 0
    for _ in 0..<passes {
      var received = 0
      var hasMore = true
      reader.send("\(path)\(separator)from=earliest", accept: "application/json")
      while hasMore {
        page.removeAll(keepingCapacity: true)
        reader.receive { part in
          page += part
          return true
        }
        let cursor = nextCursor(page)
        hasMore = cursor != nil
        // Records are counted while the server builds the next page, so that counting does not lower the result.
        if let cursor {
          reader.send("\(path)\(separator)cursor=\(cursor)", accept: "application/json")
        }
        let count = page.withUnsafeBytes(recordCount)
        guard count > 0 || !hasMore else { fail("an empty page follows record \(received)") }
        received += count
        bytes += page.count
        requests += 1
      }
      guard received == records else { fail("read \(received) records instead of \(records)") }
    }

    var report = Report()
    let (seconds, server) = window.close(into: &report)
    report.add("bytes", bytes)
    report.add("records", records * passes)
    report.add("requests", requests)
    report.add("records_per_second", Double(records * passes) / seconds)
    report.add("records_per_server_second", Double(records * passes) / server)
    report.add("megabytes_per_second", Double(bytes) / seconds / 1e6)
    return report
  }

  /// Returns the cursor that follows the page's records, or nil if the page is the last one.
  private static func nextCursor(_ page: [UInt8]) -> String? {
    page.suffix(2048).withUnsafeBytes { end in
      if end.rest(after: "\"up_to_date\":true") != nil { return nil }
      guard let cursor = end.rest(after: "\"cursor\":\"") else { fail("a page has no cursor") }
      return String(decoding: cursor.prefix { $0 != UInt8(ascii: "\"") }, as: UTF8.self)
    }
  }

  private static func recordCount(_ page: UnsafeRawBufferPointer) -> Int {
    var count = 0
    var unread = page
    while let rest = unread.rest(after: "\"timestamp\":\"") {
      count += 1
      unread = rest
    }
    return count
  }
}

extension UnsafeRawBufferPointer {
  /// Returns the bytes after the first occurrence of `text`, or nil if there is none.
  fileprivate func rest(after text: StaticString) -> UnsafeRawBufferPointer? {
    let length = text.utf8CodeUnitCount
    guard let start = baseAddress, let found = memmem(start, count, text.utf8Start, length) else {
      return nil
    }
    return UnsafeRawBufferPointer(rebasing: self[(UnsafeRawPointer(found) - start + length)...])
  }
}
