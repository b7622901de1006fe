// Writes to standard output and standard error, with colours and escaping in a terminal.
import Glibc
import Wire

/// Standard output or standard error.
package struct Terminal: Sendable {
  package static let output = Terminal(STDOUT_FILENO)
  package static let error = Terminal(STDERR_FILENO)

  let descriptor: CInt
  package let isTerminal: Bool
  let isColoured: Bool

  init(_ descriptor: CInt) {
    self.descriptor = descriptor
    isTerminal = isatty(descriptor) == 1
    let noColor = EnvironmentVariables["NO_COLOR"] ?? ""
    isColoured = isTerminal && noColor.isEmpty && EnvironmentVariables["TERM"] != "dumb"
  }

  /// The number of columns, if it is known.
  var width: Int? {
    var size = winsize()
    guard isTerminal, ioctl(descriptor, UInt(TIOCGWINSZ), &size) == 0, size.ws_col > 0 else {
      return nil
    }
    return Int(size.ws_col)
  }

  /// The descriptor, if it is a pipe. Polling it detects that the reader has exited.
  var pipe: CInt? {
    var status = stat()
    return fstat(descriptor, &status) == 0 && status.st_mode & S_IFMT == S_IFIFO ? descriptor : nil
  }

  /// Whether another program reads the output. Some shells and runtimes use a socket as a pipe.
  package var isReadByProgram: Bool {
    var status = stat()
    return fstat(descriptor, &status) == 0 && [S_IFIFO, S_IFSOCK].contains(status.st_mode & S_IFMT)
  }

  /// Whether this is a pipe whose reader has exited.
  package var isPipeClosed: Bool {
    guard let pipe else { return false }
    var state = pollfd(fd: pipe, events: 0, revents: 0)
    return poll(&state, 1, 0) == 1 && state.revents & Int16(POLLERR) != 0
  }

  package func write(_ text: String) { write(Array(text.utf8)) }

  /// Writes all bytes. If the reader of a pipe has exited (`| head`), the command ends with SIGPIPE.
  func write(_ bytes: [UInt8]) {
    guard let code = Self.write(bytes, to: descriptor) else { return }
    if code == EPIPE { Interruption.end(by: SIGPIPE) }
    if descriptor == STDOUT_FILENO {
      Messages.notice("cannot write to standard output: \(String(cString: strerror(code)))")
    }
    _exit(ExitCodes.failed)
  }

  /// Writes all bytes to any descriptor, and returns `errno` if that fails.
  package static func write(_ bytes: [UInt8], to descriptor: CInt) -> CInt? {
    var rest = bytes[...]
    while !rest.isEmpty {
      let count = rest.withUnsafeBytes { Glibc.write(descriptor, $0.baseAddress, $0.count) }
      if count >= 0 {
        rest = rest.dropFirst(count)
      } else if errno == EAGAIN {
        // Another process that shares the descriptor made it non-blocking.
        var wait = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
        poll(&wait, 1, -1)
      } else if errno != EINTR {
        return errno
      }
    }
    return nil
  }

  /// Writes one line for each field, with the values aligned.
  package func write(fields: [(name: String, value: String)]) {
    let width = fields.map(\.name.count).max() ?? 0
    let lines = fields.map { name, value in
      let padding = String(repeating: " ", count: width - name.count + 2)
      return coloured(escaped(name, keepingLineBreaks: false), .dim) + padding
        + escaped(value.isEmpty ? "-" : value, keepingLineBreaks: false) + "\n"
    }
    write(lines.joined())
  }

  // MARK: Untrusted text

  /// Escapes the characters that could control a terminal or hide text, optionally except for line breaks.
  package func escaped(_ text: String, keepingLineBreaks: Bool = true) -> String {
    guard text.unicodeScalars.contains(where: { Self.isControl($0) }) else { return text }
    var result = ""
    for scalar in text.unicodeScalars {
      if Self.isControl(scalar), !(keepingLineBreaks && scalar == "\n") {
        result += "\\u{\(String(scalar.value, radix: 16))}"
      } else {
        result.unicodeScalars.append(scalar)
      }
    }
    return result
  }

  private static func isControl(_ scalar: Unicode.Scalar) -> Bool {
    switch scalar.value {
    case 0..<0x20, 0x7f..<0xa0: true
    // These are the bidirectional formatting characters.
    case 0x200e, 0x200f, 0x202a...0x202e, 0x2066...0x2069: true
    default: false
    }
  }

  /// Writes JSON and a line break. In a terminal, the control characters that JSON allows unescaped are escaped.
  package func write(json bytes: [UInt8]) {
    var bytes = bytes
    if isTerminal, let text = String(validating: bytes, as: UTF8.self),
      text.unicodeScalars.contains(where: { Self.isControl($0) && $0.value >= 0x7f })
    {
      var safe = ""
      for scalar in text.unicodeScalars {
        if scalar.value >= 0x7f, Self.isControl(scalar) {
          let digits = String(scalar.value, radix: 16)
          safe += "\\u" + String(repeating: "0", count: 4 - digits.count) + digits
        } else {
          safe.unicodeScalars.append(scalar)
        }
      }
      bytes = Array(safe.utf8)
    }
    if bytes.last != 0x0a { bytes.append(0x0a) }
    write(bytes)
  }

  // MARK: Colours

  package enum Colour: String {
    case red = "31", green = "32", yellow = "33", blue = "34", cyan = "36", dim = "2", bold = "1"
  }

  package func coloured(_ text: String, _ colour: Colour) -> String {
    isColoured ? "\u{1b}[\(colour.rawValue)m\(text)\u{1b}[0m" : text
  }
}
