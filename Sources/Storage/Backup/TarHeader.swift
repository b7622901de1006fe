// The ustar header format (POSIX.1-1988), with GNU's binary encoding for sizes above 8 GiB.
import Glibc
import NIOCore
import Wire

/// The owner of the archived files. When root extracts them, `tar` assigns them to the user with this name.
struct TarOwner {
  var user = getuid()
  var group = getgid()
  var userName = ""
  var groupName = ""

  init() {
    var scratch = [CChar](repeating: 0, count: 16 << 10)
    var entry = passwd()
    var found: UnsafeMutablePointer<passwd>?
    if getpwuid_r(user, &entry, &scratch, scratch.count, &found) == 0, found != nil {
      userName = String(cString: entry.pw_name)
    }
    var group = Glibc.group()
    var foundGroup: UnsafeMutablePointer<Glibc.group>?
    if getgrgid_r(self.group, &group, &scratch, scratch.count, &foundGroup) == 0, foundGroup != nil
    {
      groupName = String(cString: group.gr_name)
    }
  }
}

struct TarHeader {
  static let blockBytes = 512
  enum Kind: UInt8 {
    case file = 48
    /// A pax header with attributes of the next member.
    case extended = 120
  }

  var name: String
  var kind = Kind.file
  var bytes: Int
  var time: Timestamp
  var owner: TarOwner?

  static func padding(of bytes: Int) -> Int { (blockBytes - bytes % blockBytes) % blockBytes }

  func write(into buffer: inout ByteBuffer) {
    var block = [UInt8](repeating: 0, count: Self.blockBytes)
    func put(_ text: String, at position: Int, bytesMax: Int) {
      precondition(text.utf8.count <= bytesMax, "\(text) is too long for an archive")
      for (index, byte) in text.utf8.enumerated() { block[position + index] = byte }
    }
    func put(_ number: Int, at position: Int, digits: Int) {
      let text = String(number, radix: 8)
      if text.utf8.count <= digits {
        put(
          String(repeating: "0", count: digits - text.utf8.count) + text, at: position,
          bytesMax: digits)
      } else {
        block[position] = 0x80
        for index in 0..<8 {
          block[position + digits - index] = UInt8(truncatingIfNeeded: number >> (8 * index))
        }
      }
    }
    put(name, at: 0, bytesMax: 100)
    put(0o600, at: 100, digits: 7)
    put(Int(owner?.user ?? 0), at: 108, digits: 7)
    put(Int(owner?.group ?? 0), at: 116, digits: 7)
    put(bytes, at: 124, digits: 11)
    put(max(0, Int(time.milliseconds / 1000)), at: 136, digits: 11)
    block[156] = kind.rawValue
    put("ustar", at: 257, bytesMax: 5)
    put("00", at: 263, bytesMax: 2)
    put(String((owner?.userName ?? "").prefix(31)), at: 265, bytesMax: 31)
    put(String((owner?.groupName ?? "").prefix(31)), at: 297, bytesMax: 31)
    put(Self.checksum(block), at: 148, digits: 6)
    block[155] = 32
    buffer.writeBytes(block)
  }

  /// Returns nil if the block is not a header that a backup would contain.
  init?(_ block: [UInt8]) {
    func text(_ position: Int, _ bytesMax: Int) -> String {
      String(decoding: block[position..<(position + bytesMax)].prefix { $0 != 0 }, as: UTF8.self)
    }
    func number(_ position: Int, _ bytesMax: Int) -> Int? {
      guard block[position] == 0x80 else {
        return Int(text(position, bytesMax).filter { $0 != " " }, radix: 8)
      }
      let value = block[(position + bytesMax - 8)..<(position + bytesMax)].reduce(UInt64(0)) {
        $0 << 8 | UInt64($1)
      }
      return Int(exactly: value)
    }
    guard text(257, 5) == "ustar", number(148, 8) == Self.checksum(block),
      let kind = Kind(rawValue: block[156]), let bytes = number(124, 12), bytes >= 0,
      let seconds = number(136, 12)
    else { return nil }
    name = text(0, 100)
    self.kind = kind
    self.bytes = bytes
    time = Timestamp(milliseconds: Int64(clamping: seconds) &* 1000)
  }

  init(name: String, kind: Kind = .file, bytes: Int, time: Timestamp, owner: TarOwner) {
    self.name = name
    self.kind = kind
    self.bytes = bytes
    self.time = time
    self.owner = owner
  }

  /// The sum of all bytes, with the checksum field counted as spaces.
  private static func checksum(_ block: [UInt8]) -> Int {
    block.enumerated().reduce(0) { $0 + ((148..<156).contains($1.offset) ? 32 : Int($1.element)) }
  }
}
