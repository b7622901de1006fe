// Encodes record values, with their keys and headers, as append requests.
import NIOCore
import Wire

/// Plain JSON values are sent as NDJSON, which the server parses fastest. Records with a literal key, headers or a
/// binary value are sent as a list of records.
package struct BatchEncoder {
  /// The field of each value that holds its key.
  let keyField: JSONPointer?
  /// The members that precede each value in a list of records, such as `"key":"a","value":`. Nil for NDJSON.
  private let sharedMembers: [UInt8]?

  /// - Parameter binaryType: The content type, if the values are base64 strings that stand for binary data.
  package init(
    keyField: JSONPointer?, key: String?, headers: [(String, String)], binaryType: String?
  ) {
    self.keyField = keyField
    var members: [(String, JSONValue)] = []
    if let key { members.append(("key", .string(key))) }
    if !headers.isEmpty {
      members.append(("headers", .object(JSONObject(headers.map { ($0, .string($1)) }))))
    }
    if let binaryType { members.append(("content_type", .string(binaryType))) }
    // Values are spliced in as text, because parsing them would change numbers and escapes.
    let text = JSONValue.object(JSONObject(members)).text().utf8.dropFirst().dropLast()
    let valueName = binaryType == nil ? ",\"value\":" : ",\"value_base64\":"
    sharedMembers = members.isEmpty ? nil : Array(text) + Array(valueName.utf8)
  }

  /// Completes the record whose value starts at `start` and extends to the end of `body`.
  /// - Returns: False if the value has no valid key. The server would reject the whole batch for that.
  func finishRecord(in body: inout ByteBuffer, from start: Int) -> Bool {
    var key: String?
    if let keyField {
      let isValid = body.withUnsafeReadableBytes { bytes in
        let value = bytes[slice: (start - body.readerIndex)..<bytes.count]
        guard let range = JSONScanner.locate(keyField, in: value) else { return false }
        if sharedMembers != nil { key = value[slice: range].string }
        return !"{[n".utf8.contains(value[range.lowerBound])
      }
      guard isValid else { return false }
    }
    guard let sharedMembers else {
      body.writeInteger(UInt8.lineFeed)
      return true
    }
    let value = body.getBytes(at: start, length: body.writerIndex - start) ?? []
    body.moveWriterIndex(to: start)
    body.writeStaticString("{")
    if let key {
      body.writeString(key.utf8.first == .quote ? "\"key\":\(key)," : "\"key\":\"\(key)\",")
    }
    body.writeBytes(sharedMembers)
    body.writeBytes(value)
    body.writeStaticString("},")
    return true
  }

  /// Builds the request that appends `records`, which `finishRecord` completed.
  func request(path: String, records: ByteBuffer) -> ClientRequest {
    var request = ClientRequest("POST", path, isIdempotent: true)
    guard sharedMembers != nil else {
      if let keyField { request.query = [("key_pointer", keyField.description)] }
      request.headers = [("content-type", "application/x-ndjson")]
      request.body = records
      return request
    }
    var body = ByteBuffer(staticString: "{\"records\":[")
    body.writeImmutableBuffer(records)
    body.moveWriterIndex(to: body.writerIndex - 1)
    body.writeStaticString("]}")
    request.headers = [("content-type", "application/vnd.millrace.records+json")]
    request.body = body
    return request
  }
}
