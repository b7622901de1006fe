// Stores the tails that each stream had at the latest starts, with which cursors detect a rollback of the disk.
import Engine
import Logging
import NIOCore
import Wire

enum StartsFile {
  /// Must finish before the first append. Losing the file rejects no valid cursor.
  static func recordStart(in data: String, _ engine: Engine, logger: Logger) {
    let file = "\(data)/starts"
    var stored = (try? SmallFile.read(file, bytesMax: 1 << 30)).map { ByteBuffer(bytes: $0) }
    let checksum = stored?.readInteger(as: UInt32.self)
    if checksum != stored?.withUnsafeReadableBytes({ CRC32C.checksum($0) }) { stored?.clear() }
    var random = SystemRandomNumberGenerator()
    var history = engine.recordStart(after: stored, random: random.next())
    var content = ByteBuffer(integer: history.withUnsafeReadableBytes { CRC32C.checksum($0) })
    content.writeBuffer(&history)
    do {
      try SmallFile.replace(file, with: content.readableBytesView, mode: 0o600)
    } catch {
      logger.warning("the file \(file) cannot be written: \(error.displayText)")
    }
  }
}
