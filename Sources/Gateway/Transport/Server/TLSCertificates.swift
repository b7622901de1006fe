// Reloads the TLS certificates when their files change.
import Glibc
import Synchronization

/// Holds the newest TLS contexts that loaded successfully, for new connections. Shared by all event loops.
package final class TLSCertificates: Sendable {
  /// Identifies a version of a file. The inode detects a symbolic link that has been redirected.
  private struct FileVersion: Equatable {
    var seconds = 0
    var nanoseconds = 0
    var bytes: Int64 = 0
    var inode: UInt64 = 0

    init(_ file: String) {
      var status = stat()
      guard stat(file, &status) == 0 else { return }
      seconds = status.st_mtim.tv_sec
      nanoseconds = status.st_mtim.tv_nsec
      bytes = Int64(status.st_size)
      inode = UInt64(status.st_ino)
    }
  }

  private struct State {
    var context: TLSContext
    var peerContext: TLSContext
    /// The file versions of the last load attempt, whether or not it succeeded.
    var tried: [FileVersion]
  }

  private let configuration: TLSConfiguration
  private let state: Mutex<State>

  init(_ configuration: TLSConfiguration) throws(TLSError) {
    self.configuration = configuration
    let versions = Self.versions(configuration)
    state = Mutex(
      State(
        context: try TLSContext(configuration),
        peerContext: try TLSContext(configuration, as: .peer), tried: versions))
  }

  var context: TLSContext { state.withLock { $0.context } }
  /// The context for calls to other nodes.
  package var peerContext: TLSContext { state.withLock { $0.peerContext } }

  /// Reloads the files if they have changed or if `isForced` is set. Returns whether there is a new context.
  /// - Throws: if the new files are unusable. The old context then stays in use.
  func reload(isForced: Bool) throws(TLSError) -> Bool {
    let versions = Self.versions(configuration)
    let isDue = state.withLock { state in
      if !isForced && state.tried == versions { return false }
      state.tried = versions
      return true
    }
    if !isDue { return false }
    let context = try TLSContext(configuration)
    let peerContext = try TLSContext(configuration, as: .peer)
    state.withLock {
      $0.context = context
      $0.peerContext = peerContext
    }
    return true
  }

  private static func versions(_ configuration: TLSConfiguration) -> [FileVersion] {
    let files = [configuration.certificateFile, configuration.keyFile]
    return (files + [configuration.clientAuthorityFile].compactMap(\.self)).map { FileVersion($0) }
  }
}
