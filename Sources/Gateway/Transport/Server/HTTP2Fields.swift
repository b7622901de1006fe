// Builds the list of outgoing HTTP/2 header fields in the form that nghttp2 requires.
import CNghttp2

/// Stores the fields contiguously until nghttp2 has copied them. Each event loop reuses one instance for all heads.
package final class HTTP2Fields {
  private var bytes = UnsafeMutableRawBufferPointer.allocate(byteCount: 4096, alignment: 1)
  private var used = 0
  /// The pointers are filled in by `submit`, because `bytes` may be reallocated until then.
  private var list: [nghttp2_nv] = []
  package init() {}

  deinit { bytes.deallocate() }

  /// Adds a field. Control characters in the value become spaces.
  package func add(_ name: String, _ value: String) {
    let nameBytes = write(bytesMax: name.utf8.count) { $0.write(text: name) }
    let valueBytes = write(bytesMax: value.utf8.count) { $0.writeValue(value) }
    list.append(
      nghttp2_nv(name: nil, value: nil, namelen: nameBytes, valuelen: valueBytes, flags: 0))
  }

  package func add(_ name: StaticString, decimal number: Int) {
    add(name, valueBytes: write(bytesMax: 20) { $0.write(decimal: number) })
  }

  func add(date: String) {
    add("date", valueBytes: write(bytesMax: date.utf8.count) { $0.write(text: date) })
  }

  /// Adds the client's validated request ID, or else one generated from `bits`.
  func add(requestID: String?, bits: UInt64) {
    let count = write(bytesMax: requestID?.utf8.count ?? RequestID.generatedBytes) {
      if let requestID { $0.write(text: requestID) } else { $0.write(requestID: bits) }
    }
    // The value never repeats, so indexing it would only evict useful entries from the peer's HPACK table.
    add("request-id", valueBytes: count, NGHTTP2_NV_FLAG_NO_INDEX)
  }

  /// `name` must be lowercase, because nghttp2 neither copies nor converts it.
  private func add(
    _ name: StaticString, valueBytes: Int, _ flags: nghttp2_nv_flag = NGHTTP2_NV_FLAG_NONE
  ) {
    list.append(
      nghttp2_nv(
        name: UnsafeMutablePointer(mutating: name.utf8Start), value: nil,
        namelen: name.utf8CodeUnitCount, valuelen: valueBytes,
        flags: UInt8(flags.rawValue | NGHTTP2_NV_FLAG_NO_COPY_NAME.rawValue)))
  }

  @inline(__always)
  private func write(bytesMax: Int, _ text: (inout RawWriter) -> Void) -> Int {
    if used + bytesMax > bytes.count { grow(by: bytesMax) }
    var writer = RawWriter(UnsafeMutableRawBufferPointer(rebasing: bytes[used...]))
    text(&writer)
    used += writer.count
    return writer.count
  }

  private func grow(by count: Int) {
    let larger = UnsafeMutableRawBufferPointer.allocate(
      byteCount: max(bytes.count * 2, used + count), alignment: 1)
    larger.copyMemory(from: UnsafeRawBufferPointer(rebasing: bytes[..<used]))
    bytes.deallocate()
    bytes = larger
  }

  /// Passes the fields to `body` and then clears them.
  package func submit(_ body: (UnsafePointer<nghttp2_nv>, Int) -> Void) {
    var next = bytes.baseAddress!.assumingMemoryBound(to: UInt8.self)
    list.withUnsafeMutableBufferPointer { list in
      for index in list.indices {
        if list[index].name == nil {
          list[index].name = next
          next += list[index].namelen
        }
        list[index].value = next
        next += list[index].valuelen
      }
      body(list.baseAddress!, list.count)
    }
    list.removeAll(keepingCapacity: true)
    used = 0
  }
}
