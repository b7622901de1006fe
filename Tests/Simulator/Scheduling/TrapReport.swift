// Prints the end of the trace from a signal handler when the process traps.
import Synchronization

#if canImport(Glibc)
  import Glibc
#elseif canImport(Musl)
  import Musl
#endif

/// A ring buffer of the latest trace lines that is safe to read from a signal handler.
package enum TrapReport {
  private static let bytesMax = 16_384
  private static let address = Atomic<UInt>(0)
  private static let end = Atomic<Int>(0)

  /// Installs handlers that print the buffered lines and then raise the signal again.
  package static func install() {
    guard address.load(ordering: .relaxed) == 0 else { return }
    let memory = UnsafeMutableRawPointer.allocate(byteCount: bytesMax, alignment: 8)
    memory.initializeMemory(as: UInt8.self, repeating: 10, count: bytesMax)
    address.store(UInt(bitPattern: memory), ordering: .releasing)
    for number in [SIGILL, SIGTRAP, SIGABRT, SIGSEGV, SIGBUS] {
      signal(number) { number in
        TrapReport.write()
        signal(number, SIG_DFL)
        raise(number)
      }
    }
  }

  /// Appends `line` to the buffer, overwriting the oldest bytes.
  package static func note(_ line: String) {
    guard let memory = UnsafeMutableRawPointer(bitPattern: address.load(ordering: .acquiring))
    else { return }
    var position = end.load(ordering: .relaxed)
    for byte in line.utf8 {
      memory.storeBytes(of: byte, toByteOffset: position % bytesMax, as: UInt8.self)
      position += 1
    }
    memory.storeBytes(of: 10, toByteOffset: position % bytesMax, as: UInt8.self)
    end.store(position + 1, ordering: .releasing)
  }

  private static func write() {
    guard let memory = UnsafeMutableRawPointer(bitPattern: address.load(ordering: .acquiring))
    else { return }
    let split = end.load(ordering: .acquiring) % bytesMax
    _ = Glibc.write(2, memory + split, bytesMax - split)
    _ = Glibc.write(2, memory, split)
  }
}
