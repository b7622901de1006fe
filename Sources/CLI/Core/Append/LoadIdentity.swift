// Identifies an append of files, and finds the unfinished appends of other files to the same stream.
import Glibc
import Wire

struct LoadIdentity {
  /// The server's URL and the stream's name.
  private let target: [String]
  /// Absolute paths without symbolic links.
  private(set) var files: [String]

  init(server: ServerEndpoint, stream: String, files: [String]) {
    target = [server.url, stream]
    self.files = files.map { file in
      guard let resolved = realpath(file, nil) else { return file }
      defer { free(resolved) }
      return String(cString: resolved)
    }
  }

  var resumePath: String { "\(Self.directory)/append/\(Self.digest(target + files)).json" }

  /// Makes this load visible to `others`.
  func register() throws(FileFault) {
    Profiles.makeDirectories(above: listPath)
    let list = JSONValue.array(files.map(JSONValue.string))
    try SmallFile.replace(listPath, with: Array(list.text().utf8), mode: 0o600, suffix: ".part")
  }

  func unregister() { unlink(listPath) }

  /// The registered loads of the same stream that have another list of files.
  var others: [LoadIdentity] {
    guard let listing = opendir(Self.listDirectory) else { return [] }
    defer { closedir(listing) }
    let prefix = Self.digest(target)
    var found: [LoadIdentity] = []
    while let entry = readdir(listing) {
      let name = String(
        cString: UnsafeRawPointer(entry.pointer(to: \.d_name)!).assumingMemoryBound(to: CChar.self))
      guard name.hasPrefix(prefix), name.hasSuffix(".json"),
        let bytes = try? SmallFile.read("\(Self.listDirectory)/\(name)", bytesMax: 64 << 20),
        let list = JSONValue.parsing(bytes)?.asArray?.compactMap(\.asString), list != files
      else { continue }
      var other = self
      other.files = list
      found.append(other)
    }
    return found
  }

  private var listPath: String {
    "\(Self.listDirectory)/\(Self.digest(target))-\(Self.digest(files)).json"
  }

  private static var listDirectory: String { directory + "/append-inputs" }

  private static var directory: String {
    (EnvironmentVariables["XDG_STATE_HOME"]
      ?? "\(EnvironmentVariables["HOME"] ?? ".")/.local/state") + "/millrace"
  }

  private static func digest(_ parts: [String]) -> String {
    var text = parts.joined(separator: "\n")
    let digest = text.withUTF8 { Digest.sha256(UnsafeRawBufferPointer($0)) }
    return digest.prefix(16).map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }.joined()
  }
}
