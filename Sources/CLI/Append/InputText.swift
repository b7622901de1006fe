// Files and pipes as UTF-8 text, whatever they are saved as: a window that moves over them.
import Glibc
import NIOCore
import Wire

/// How text is encoded, where it does not say so itself.
enum TextEncoding: String, CaseIterable {
  case utf8 = "utf-8"
  case utf16LittleEndian = "utf-16le"
  case utf16BigEndian = "utf-16be"
  case windows1252 = "windows-1252"
  case latin1 = "iso-8859-1"

  static let names = allCases.map(\.rawValue).joined(separator: ", ")
}

/// One input. What is in `window` waits to be read; `take` moves on.
final class InputText {
  enum News { case more, nothingYet, ended }

  /// What a record, a row or a line may take up.
  static let windowBytesMax = 64 << 20
  private static let pieceBytes = 512 << 10

  /// As messages name it.
  let name: String
  let descriptor: CInt
  /// Of a file; nil of a pipe, which may keep its reader waiting.
  let fileBytes: Int?
  /// As the file holds them: for the progress.
  private(set) var bytesRead = 0
  /// Where `window` begins in the text.
  private(set) var offset = 0
  /// From 1.
  private(set) var line = 1
  private(set) var isEnded = false

  private var text = UnsafeMutableRawBufferPointer.allocate(byteCount: 2 << 20, alignment: 16)
  private var start = 0
  private var end = 0

  private let given: TextEncoding?
  private var encoding: TextEncoding?
  private var gunzip: Gunzip?
  private var isOpened = false
  private var rawIsEnded = false
  /// What came and is not text yet: the start of a character, or too little to tell what it is.
  private var raw: [UInt8] = []

  /// - Parameter path: `-` is standard input.
  init(_ path: String, encoding: TextEncoding?) throws(CommandError) {
    given = encoding
    if path == "-" {
      name = "standard input"
      descriptor = STDIN_FILENO
    } else {
      name = path
      descriptor = Glibc.open(path, O_RDONLY | O_CLOEXEC)
    }
    var status = stat()
    guard descriptor >= 0, fstat(descriptor, &status) == 0 else {
      throw CommandError(
        "cannot read \(path): \(String(cString: strerror(errno)))", code: ExitCodes.noInput)
    }
    guard status.st_mode & S_IFMT != S_IFDIR else {
      throw CommandError(
        "\(path) is a directory", hint: "Specify the files in it: \(path)/*",
        code: ExitCodes.noInput)
    }
    fileBytes = status.st_mode & S_IFMT == S_IFREG ? Int(status.st_size) : nil
  }

  deinit {
    text.deallocate()
    if descriptor != STDIN_FILENO { close(descriptor) }
  }

  var window: UnsafeRawBufferPointer { UnsafeRawBufferPointer(rebasing: text[start..<end]) }
  var isEmpty: Bool { start == end }

  @inline(__always)
  func take(_ count: Int, lines: Int) {
    start += count
    offset += count
    line += lines
  }

  func fault(_ reason: String, line: Int? = nil, hint: String? = nil) -> CommandError {
    CommandError("\(name):\(line ?? self.line): \(reason)", hint: hint, code: ExitCodes.badInput)
  }

  // MARK: Reading

  /// Puts more into the window. Of a pipe only what has come.
  func fill() throws(CommandError) -> News {
    if isEnded { return .ended }
    while true {
      makeRoom()
      let before = end
      if let gunzip, !gunzip.isHungry {
        try inflate(gunzip)
      } else {
        if fileBytes == nil, !rawIsEnded, !isReadable { return .nothingYet }
        try readPiece()
      }
      if end > before { return .more }
      if isEnded { return .ended }
    }
  }

  private var isReadable: Bool {
    var wait = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
    return poll(&wait, 1, 0) > 0
  }

  private func makeRoom() {
    // A transcoded character may take three bytes where there was one.
    let needed = Self.pieceBytes * 3 + 16
    guard text.count - end < needed else { return }
    let kept = min(start, Self.knownBytes)
    if start > kept {
      let moved = start - kept
      text.baseAddress!.copyMemory(from: text.baseAddress! + moved, byteCount: end - moved)
      (start, end) = (kept, end - moved)
    }
    guard text.count - end < needed else { return }
    let larger = UnsafeMutableRawBufferPointer.allocate(byteCount: text.count * 2, alignment: 16)
    larger.baseAddress!.copyMemory(from: text.baseAddress!, byteCount: end)
    text.deallocate()
    text = larger
  }

  private func readPiece() throws(CommandError) {
    guard !rawIsEnded else {
      // Too short to tell what it is by the first few bytes.
      if !isOpened { return try open(takeRaw()) }
      isEnded = true
      if gunzip?.isWhole == false { throw fault("the compressed file is truncated") }
      if !raw.isEmpty { throw fault("the input ends in the middle of a character") }
      return
    }
    // Straight to where it belongs, if that is as it stays.
    if isOpened, gunzip == nil, encoding == .utf8 {
      end += try read(
        into: UnsafeMutableRawBufferPointer(rebasing: text[end..<(end + Self.pieceBytes)]))
      return
    }
    let piece = UnsafeMutableRawBufferPointer.allocate(byteCount: Self.pieceBytes, alignment: 16)
    defer { piece.deallocate() }
    let count = try read(into: piece)
    let bytes = UnsafeRawBufferPointer(rebasing: piece[..<count])
    if let gunzip { return gunzip.give(bytes) }
    guard !isOpened else { return decode(bytes) }
    raw += bytes
    if raw.count >= 4 { try open(takeRaw()) }
  }

  private func takeRaw() -> [UInt8] {
    defer { raw = [] }
    return raw
  }

  private func read(into target: UnsafeMutableRawBufferPointer) throws(CommandError) -> Int {
    while true {
      let count = Glibc.read(descriptor, target.baseAddress, target.count)
      if count < 0, errno == EINTR { continue }
      guard count >= 0 else {
        throw CommandError(
          "cannot read \(name): \(String(cString: strerror(errno)))", code: ExitCodes.noInput)
      }
      rawIsEnded = count == 0
      bytesRead += count
      return count
    }
  }

  // MARK: What it is

  private func open(_ bytes: [UInt8]) throws(CommandError) {
    if gunzip == nil, bytes.starts(with: [0x1f, 0x8b]) {
      let gunzip = Gunzip()
      self.gunzip = gunzip
      bytes.withUnsafeBytes { gunzip.give($0) }
      return
    }
    if let (kind, hint) = Self.foreign(bytes) {
      throw CommandError("\(name) is \(kind)", hint: hint, code: ExitCodes.badInput)
    }
    isOpened = true
    encoding = given ?? Self.encoding(of: bytes)
    bytes.withUnsafeBytes { decode($0) }
  }

  /// What people have that is no text, and what to do with it.
  private static func foreign(_ bytes: [UInt8]) -> (String, String)? {
    if bytes.starts(with: [0x50, 0x4b, 3, 4]) {
      return (
        "a ZIP archive or a spreadsheet",
        "Export the spreadsheet as CSV, or extract the archive first."
      )
    }
    if bytes.starts(with: [0xd0, 0xcf, 0x11, 0xe0]) {
      return ("a spreadsheet in a legacy binary format", "Export the spreadsheet as CSV.")
    }
    if bytes.starts(with: [0x28, 0xb5, 0x2f, 0xfd]) {
      return (
        "compressed with zstd", "Decompress it in a pipe: zstdcat FILE | millrace append STREAM"
      )
    }
    if bytes.starts(with: [0xfd, 0x37, 0x7a, 0x58]) {
      return ("compressed with xz", "Decompress it in a pipe: xzcat FILE | millrace append STREAM")
    }
    if bytes.starts(with: Array("BZh".utf8)) {
      return (
        "compressed with bzip2", "Decompress it in a pipe: bzcat FILE | millrace append STREAM"
      )
    }
    if bytes.starts(with: Array("PAR1".utf8)) {
      return ("a Parquet file", "Convert it to NDJSON or CSV first.")
    }
    return nil
  }

  /// By its mark; without one, UTF-16 shows by the zeros of its ASCII characters.
  private static func encoding(of bytes: [UInt8]) -> TextEncoding {
    if bytes.starts(with: [0xff, 0xfe]) { return .utf16LittleEndian }
    if bytes.starts(with: [0xfe, 0xff]) { return .utf16BigEndian }
    guard bytes.count >= 4 else { return .utf8 }
    if bytes[0] != 0, bytes[1] == 0, bytes[2] != 0, bytes[3] == 0 { return .utf16LittleEndian }
    if bytes[0] == 0, bytes[1] != 0, bytes[2] == 0, bytes[3] != 0 { return .utf16BigEndian }
    return .utf8
  }

  private func inflate(_ gunzip: Gunzip) throws(CommandError) {
    do throws(GzipFault) {
      if isOpened, encoding == .utf8 {
        end += try gunzip.open(
          into: UnsafeMutableRawBufferPointer(rebasing: text[end..<(end + Self.pieceBytes)]))
        return
      }
      let piece = UnsafeMutableRawBufferPointer.allocate(byteCount: Self.pieceBytes, alignment: 16)
      defer { piece.deallocate() }
      let count = try gunzip.open(into: piece)
      if isOpened { return decode(UnsafeRawBufferPointer(rebasing: piece[..<count])) }
      raw += piece[..<count]
    } catch {
      throw CommandError(
        "\(name) is corrupt and cannot be decompressed", code: ExitCodes.badInput)
    }
    if raw.count >= 4 { try open(takeRaw()) }
  }

  // MARK: Decoding

  /// Appends text as UTF-8; there is room for it.
  private func decode(_ bytes: UnsafeRawBufferPointer) {
    switch encoding {
    case .utf8, nil: append(bytes)
    case .windows1252, .latin1:
      for byte in bytes {
        let isNamed = encoding == .windows1252 && (0x80..<0xa0).contains(byte)
        append(isNamed ? Self.windows[Int(byte) - 0x80] : UInt32(byte))
      }
    case .utf16LittleEndian, .utf16BigEndian:
      raw += bytes
      raw = Array(raw[decodeUnits(raw)...])
    }
  }

  /// - Returns: how many bytes of `bytes` were whole characters.
  private func decodeUnits(_ bytes: [UInt8]) -> Int {
    let isLittle = encoding == .utf16LittleEndian
    func unit(_ place: Int) -> UInt32 {
      let (first, second) = (UInt32(bytes[place]), UInt32(bytes[place + 1]))
      return isLittle ? second << 8 | first : first << 8 | second
    }
    var place = 0
    while place + 2 <= bytes.count {
      let one = unit(place)
      guard (0xd800..<0xdc00).contains(one) else {
        // Half a pair alone stands for nothing.
        append((0xdc00..<0xe000).contains(one) ? 0xfffd : one)
        place += 2
        continue
      }
      guard place + 4 <= bytes.count else { return place }
      let other = unit(place + 2)
      let isPair = (0xdc00..<0xe000).contains(other)
      append(isPair ? 0x10000 + (one - 0xd800) << 10 + (other - 0xdc00) : 0xfffd)
      place += isPair ? 4 : 2
    }
    return place
  }

  private func append(_ bytes: UnsafeRawBufferPointer) {
    guard let source = bytes.baseAddress else { return }
    (text.baseAddress! + end).copyMemory(from: source, byteCount: bytes.count)
    end += bytes.count
  }

  @inline(__always)
  private func append(_ scalar: UInt32) {
    if scalar < 0x80 {
      text[end] = UInt8(scalar)
      end += 1
      return
    }
    let character = Unicode.Scalar(scalar) ?? "\u{fffd}"
    for byte in UTF8.encode(character).unsafelyUnwrapped {
      text[end] = byte
      end += 1
    }
  }

  /// What Windows-1252 has where ISO 8859-1 has control characters.
  private static let windows: [UInt32] = [
    0x20ac, 0x81, 0x201a, 0x0192, 0x201e, 0x2026, 0x2020, 0x2021, 0x02c6, 0x2030, 0x0160, 0x2039,
    0x0152, 0x8d, 0x017d, 0x8f, 0x90, 0x2018, 0x2019, 0x201c, 0x201d, 0x2022, 0x2013, 0x2014,
    0x02dc, 0x2122, 0x0161, 0x203a, 0x0153, 0x9d, 0x017e, 0x0178,
  ]

  // MARK: Going on

  /// Goes to a place in the text that an earlier run has reached.
  /// - Returns: false if the text is shorter.
  func skip(to place: Int, line: Int) throws(CommandError) -> Bool {
    let before = max(0, place - Self.knownBytes)
    let isPlain = isOpened && gunzip == nil && encoding == .utf8 && fileBytes != nil
    if isPlain, before > offset + (end - start) {
      guard lseek(descriptor, off_t(before), SEEK_SET) == off_t(before) else { return false }
      (start, end, offset, bytesRead) = (0, 0, before, before)
    }
    while offset < place {
      if isEmpty, try fill() == .ended { return false }
      take(min(end - start, place - offset), lines: 0)
    }
    self.line = line
    return true
  }

  /// Of the text right before the window, by which another run knows the place again.
  var checksum: UInt32 {
    CRC32C.checksum(
      UnsafeRawBufferPointer(rebasing: text[max(0, start - Self.knownBytes)..<start]))
  }

  private static let knownBytes = 256
}
