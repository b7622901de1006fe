// Runs the life of many short streams: create, follow with SSE, append, close, and leave the stream to expire.
import CLinux
import Glibc

/// Each session has a writing and a following connection, and works on one stream at a time. It starts the next stream
/// when the follower has received every record and the end event. With `appends` 0, it only creates streams.
///
/// The server sends each event as it is committed, but the follower reads its socket only after the last append. That
/// saves a third of the generator's system calls, whose CPU time the server would otherwise lack.
enum ShortStreams {
  private final class Session {
    let writer: HTTPClient
    let follower: HTTPClient
    var path = ""
    var appendRequest: [UInt8] = []
    /// The responses that the writer has received for this stream: one for the creation, and one per append.
    var responses = 0
    var hasFollowerEnded = false

    init(port: Int) {
      writer = HTTPClient(port: port)
      follower = HTTPClient(port: port)
    }
  }

  static func run(_ options: Options) -> Report {
    let (first, count) = (options.integer("first", 0), options.integer("streams"))
    let appends = options.integer("appends", 20)
    let settings = Array("{\"idle_ttl\":\"\(options.text("idle-ttl", "5s"))\"}".utf8)
    let record = Payload.record(bytes: options.integer("record-bytes", 100))
    let ports = options.ports()
    let poller = Poller()
    let sessions = (0..<options.integer("sessions", 128)).map { index in
      let session = Session(port: ports[index % ports.count])
      poller.add(session.writer.descriptor, index: 2 * index)
      return session
    }
    var (started, finished) = (0, 0)

    func request(_ method: String, _ path: String, _ body: [UInt8], extra: String = "") -> [UInt8] {
      HTTP1.bytes(method, path: path, contentType: "application/json", body: body, extra: extra)
    }

    func begin(_ session: Session) {
      guard started < count else { return }
      session.path = "/v1/streams/short-\(first + started)"
      (session.responses, session.hasFollowerEnded) = (0, appends == 0)
      started += 1
      session.writer.send(request("PUT", session.path, settings))
    }

    func continueWriting(_ session: Session) {
      session.responses += 1
      guard session.responses <= appends else { return }
      if session.responses == 1 {
        session.follower.send(request("GET", session.path + "/records?live=sse", []))
        session.appendRequest = request("POST", session.path + "/records", record)
      }
      guard session.responses == appends else { return session.writer.send(session.appendRequest) }
      session.writer.send(
        request("POST", session.path + "/records", record, extra: "Stream-Closed: true\r\n"))
    }

    var window = Window(options)
    while !window.opens(at: now()) { usleep(1000) }
    sessions.forEach(begin)
    while finished < count {
      let events = poller.wait(milliseconds: 60_000) { index, _ in
        let session = sessions[index / 2]
        let isWriter = index % 2 == 0
        guard let (status, body) = (isWriter ? session.writer : session.follower).receive() else {
          return
        }
        guard status / 100 == 2 else {
          fail("\(session.path): \(String(decoding: body, as: UTF8.self))")
        }
        if isWriter {
          continueWriting(session)
          if session.responses > appends, !session.hasFollowerEnded {
            poller.add(session.follower.descriptor, index: index + 1)
          }
        } else {
          guard occurrences(of: "event: record\n", in: body) == appends,
            occurrences(of: "\"reason\":\"closed\"", in: body) == 1
          else { fail("\(session.path): incomplete: \(String(decoding: body, as: UTF8.self))") }
          session.hasFollowerEnded = true
          poller.remove(session.follower.descriptor)
        }
        guard session.hasFollowerEnded, session.responses > appends else { return }
        finished += 1
        begin(session)
      }
      if events == 0 { fail("the server has not responded for a minute") }
    }
    var report = Report()
    let (seconds, _) = window.close(into: &report)
    report.add("streams", finished)
    report.add("streams_per_second", Double(finished) / seconds)
    return report
  }

  private static func occurrences(of text: StaticString, in bytes: UnsafeRawBufferPointer) -> Int {
    guard let base = bytes.baseAddress else { return 0 }
    var (position, count) = (0, 0)
    while let found = memmem(
      base + position, bytes.count - position, text.utf8Start, text.utf8CodeUnitCount)
    {
      position = UnsafeRawPointer(found) - base + text.utf8CodeUnitCount
      count += 1
    }
    return count
  }
}
