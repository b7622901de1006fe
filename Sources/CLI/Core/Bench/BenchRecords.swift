// Generates the benchmark's append requests, and extracts the send time from a record that was read.
import NIOCore
import Wire

/// Every value has exactly the requested size. Its numbers have a fixed width, so they are patched into a template.
package struct BenchRecords {
  static let bytesMin = 64
  static let keysMax = 10_000_000

  private static let head = #"{"sent":"0000000000000000","key":"0000000","data":""#
  private static let tail = #""}"#
  /// The positions in `head` of the send time, in microseconds of the monotonic clock, and of the key.
  private static let sentDigits = 9..<25
  private static let keyDigits = 34..<41
  private static let sentPointer = JSONPointer(tokens: ["value", "sent"])

  private let workload: Workload
  private let path: String
  private let query: [(name: String, value: String)]
  private var template = ByteBuffer()

  package init(_ workload: Workload, stream: TemporaryStream) {
    self.workload = workload
    path = ClientRequest.path("streams", stream.name, "records")
    query = stream.appendQuery + (workload.keys > 0 ? [("key_pointer", "/key")] : [])
    let letters = Array("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789".utf8)
    let fillerBytes = workload.recordBytes - Self.head.utf8.count - Self.tail.utf8.count
    var random = Random(seed: 0)
    for _ in 0..<workload.batch {
      template.writeString(Self.head)
      template.writeBytes((0..<fillerBytes).map { _ in letters[random.below(letters.count)] })
      template.writeString(Self.tail)
      if workload.batch > 1 { template.writeInteger(UInt8.lineFeed) }
    }
  }

  /// - Parameter number: The request's position in its phase, which selects the keys.
  func request(number: Int, sentAt time: Duration) -> ClientRequest {
    var body = template
    let microseconds = Int(time.nanoseconds / 1000)
    body.withUnsafeMutableReadableBytes { bytes in
      for index in 0..<workload.batch {
        let start = index * (workload.recordBytes + 1)
        func write(_ value: Int, to digits: Range<Int>) {
          var (rest, position) = (value, start + digits.upperBound)
          while rest > 0 {
            position -= 1
            bytes[position] = UInt8(ascii: "0") + UInt8(rest % 10)
            rest /= 10
          }
        }
        write(microseconds, to: Self.sentDigits)
        if workload.keys > 0 {
          write((number * workload.batch + index) % workload.keys, to: Self.keyDigits)
        }
      }
    }
    var request = ClientRequest("POST", path, query: query)
    request.headers = [
      ("content-type", workload.batch > 1 ? "application/x-ndjson" : "application/json")
    ]
    request.body = body
    return request
  }

  /// Returns nil if `line` is not one of the benchmark's records.
  static func sendTime(of line: UnsafeRawBufferPointer) -> Duration? {
    guard let range = JSONScanner.locate(sentPointer, in: line),
      range.count == sentDigits.count + 2,
      let microseconds = Int(line[slice: range.lowerBound + 1..<range.upperBound - 1].string)
    else { return nil }
    return .microseconds(microseconds)
  }
}
