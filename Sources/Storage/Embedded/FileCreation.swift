// The creation time of a file, which distinguishes the file from its copies.
import CPlatform

extension PosixDisk {
  /// Nanoseconds since 1970, or 0 if the file system does not record creation times.
  package static func creationTime(ofFile path: String) -> Int64 {
    millrace_creation_nanoseconds(path)
  }
}
