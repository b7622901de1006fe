// A file whose reads and bulk writes take small steps at the rate of a `Pacer`.
import NIOCore
import StorageCore

extension DiskFile {
  /// Closing either the result or this file closes both.
  package func paced(by pacer: Pacer?) -> any DiskFile {
    guard let pacer else { return self }
    return PacedFile(self, pacer)
  }
}

private final class PacedFile: DiskFile {
  private let stepBytes: Int
  private let file: any DiskFile
  private let pacer: Pacer

  init(_ file: any DiskFile, _ pacer: Pacer) {
    (self.file, self.pacer, stepBytes) = (file, pacer, pacer.stepBytes)
  }

  func read(at position: Int, count: Int, into buffer: inout ByteBuffer) throws(DiskError) -> Int {
    buffer.reserveCapacity(minimumWritableBytes: count)
    var done = 0
    while done < count {
      let wanted = min(count - done, stepBytes)
      let got = try file.read(at: position + done, count: wanted, into: &buffer)
      done += got
      pacer.pause(afterReading: got)
      if got < wanted { break }
    }
    return done
  }

  func writePaced(_ buffer: ByteBuffer, at position: Int) throws(DiskError) {
    var remaining = buffer
    for start in stride(from: position, to: position + buffer.readableBytes, by: stepBytes) {
      let step = remaining.readSlice(length: min(remaining.readableBytes, stepBytes))!
      try file.writePaced(step, at: start)
      pacer.pause(afterWriting: step.readableBytes)
    }
  }

  func prewrite(to size: Int) throws(DiskError) {
    for start in stride(from: try file.size(), to: size, by: stepBytes) {
      let end = min(size, start + stepBytes)
      try file.prewrite(to: end)
      pacer.pause(afterWriting: end - start)
    }
  }

  func write(_ buffers: [ByteBuffer], at position: Int) throws(DiskError) {
    try file.write(buffers, at: position)
  }

  func awaitPaced() throws(DiskError) { try file.awaitPaced() }
  func sync() throws(DiskError) { try file.sync() }
  func size() throws(DiskError) -> Int { try file.size() }
  func truncate(to size: Int) throws(DiskError) { try file.truncate(to: size) }
  func allocate(to size: Int) throws(DiskError) { try file.allocate(to: size) }
  func close() { file.close() }
}
