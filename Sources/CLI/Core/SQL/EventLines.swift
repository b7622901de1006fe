// Splits the server's event streams into events.

/// Parses server-sent events as this server writes them: one line for each field, and one `data` line for each event.
package struct EventParser {
  private var line: [UInt8] = []
  private var name = ""
  private var data: JSONSlice?
  private var id: String?
  /// The ID of the last complete event that had one.
  package private(set) var lastID: String?

  package init(lastID: String? = nil) { self.lastID = lastID }

  /// Returns the events that `bytes` complete.
  package mutating func receive(_ bytes: [UInt8]) -> [(name: String, data: JSONSlice)] {
    var events: [(name: String, data: JSONSlice)] = []
    var remainder = bytes[...]
    while let end = remainder.firstIndex(of: 0x0a) {
      line += remainder[..<end]
      remainder = remainder[(end + 1)...]
      if line.starts(with: "event: ".utf8) {
        name = String(decoding: line.dropFirst(7), as: UTF8.self)
      } else if line.starts(with: "data: ".utf8) {
        data = JSONSlice(line.dropFirst(6))
      } else if line.starts(with: "id: ".utf8) {
        id = String(decoding: line.dropFirst(4), as: UTF8.self)
      } else if line.isEmpty, let data {
        events.append((name, data))
        lastID = id ?? lastID
        self.data = nil
      }
      line = []
    }
    line += remainder
    return events
  }
}

extension ServerProblem {
  /// Parses the data of a `problem` event.
  package init(event data: JSONSlice) {
    let status = data["status"].flatMap { Int($0.text) } ?? 500
    self.init(Response(status: status, body: Array(data.bytes)))
  }
}
