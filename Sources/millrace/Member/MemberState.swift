// Loads the saved state, keys and addresses that both standalone members and cluster nodes need at startup.
import Engine
import Glibc
import Logging
import Membership
import NIOCore
import Wire

extension MemberSetup {
  /// Creates the setup for a new process, with the current time and fresh random seeds.
  init(of id: MemberID) {
    self.init(
      id: id, startedAt: UInt64(max(0, SystemTime().now.milliseconds)), seed: Self.randomNumber(),
      session: Self.randomNumber())
  }

  private static func randomNumber() -> UInt64 {
    SecretBytes.generate(count: 8).withUnsafeBytes { $0.loadUnaligned(as: UInt64.self) }
  }

  /// The state to save before any other member learns of this generation.
  var firstSnapshot: Snapshot {
    Snapshot(
      generation: generation, peers: remembered?.peers ?? [], keys: keyring?.ids ?? [])
  }
}

/// The state that a member keeps across restarts, in a directory that no other process uses.
struct MemberState {
  let file: SnapshotFile
  /// Holds the directory's lock for the lifetime of this value.
  private let disk: PosixDisk
  private let flag: String
  private let logger: Logger

  /// - Parameter flag: The flag that specified the directory, for error messages.
  init(
    _ directory: String, of id: MemberID, flag: String, logger: Logger
  ) throws(StartFailure) {
    file = SnapshotFile(directory: directory, id: id)
    self.flag = flag
    self.logger = logger
    do throws(StoreOpenError) {
      disk = try PosixDisk(directory, access: .exclusive)
    } catch {
      switch error {
      case .locked(let process):
        throw StartFailure(
          reason: "\(flag): \(directory) is in use by another member"
            + (process.map { " (process \($0))" } ?? ""),
          hint: "Stop the other member first, or use a separate directory for this one.")
      default:
        throw StartFailure(
          reason: "\(flag): cannot use \(directory): \(error)",
          hint:
            "Check that this user can write to the directory and that the disk has free space.")
      }
    }
  }

  /// Adds the saved state to the otherwise complete `setup`, and saves the new generation.
  func begin(_ setup: inout MemberSetup) throws(StartFailure) {
    setup.remembered = try remembered()
    do throws(SnapshotFault) {
      try file.write(setup.firstSnapshot)
    } catch {
      throw StartFailure(
        reason: "\(flag): cannot write \(file.path): \(error)",
        hint: "Check that this user can write to the directory and that the disk has free space.")
    }
  }

  /// Ignores an unreadable state, because the member can recover it from the cluster.
  private func remembered() throws(StartFailure) -> Snapshot? {
    do throws(SnapshotFault) {
      return try file.read()
    } catch {
      if case .foreign(let owner) = error {
        throw StartFailure(
          reason: "\(flag): \(file.path) belongs to member \(owner)",
          hint:
            "Use a separate directory for each member, or delete this directory to discard its "
            + "contents.")
      }
      logger.warning(
        "cannot read the member's saved state; starting without it",
        metadata: ["file": "\(file.path)", "reason": "\(error)"])
      return nil
    }
  }
}

extension KeyFile {
  /// - Parameter flag: The flag that specified the file, for error messages.
  func read(for flag: String) throws(StartFailure) -> Keyring {
    do throws(KeyFileFault) {
      return try read()
    } catch {
      throw StartFailure(error, path: path, flag: flag)
    }
  }
}

extension ListenAddress {
  /// - Parameter flag: The flag that specified the address, for error messages.
  func resolved(for flag: String) throws(StartFailure) -> SocketAddress {
    do {
      return try resolved()
    } catch {
      throw StartFailure(
        reason: "\(flag): cannot resolve host \(host)",
        hint: "Use an address of this machine. Run `ip address` to list them.")
    }
  }
}

extension StartFailure {
  init(_ problem: KeyFileFault, path: String, flag: String = "--key-file") {
    reason = "\(flag): cannot use \(path): \(problem)"
    hint =
      switch problem {
      case .exposed: "Restrict the file to its owner: chmod 600 \(path)"
      case .system(_, ENOENT):
        "Create the file and copy it to every member: millrace member keys generate --key-file "
          + "\(path)"
      case .system: "Check the path and the file's permissions."
      case .tooLarge, .badLine, .badCount:
        "A key file must contain 1 to 8 keys, one per line. Create keys with `millrace member "
          + "keys generate`."
      }
  }

  init(_ failure: SocketFailure, bind: ListenAddress, flag: String = "--bind") {
    reason = "\(flag): cannot listen on \(bind) with \(failure)"
    hint =
      switch failure.code {
      case EADDRINUSE:
        """
        Another process is using the port, possibly a member that is still running. Run `ss \
        -lntup` to find it. Choose another port, or 0 for any free port.
        """
      case EADDRNOTAVAIL:
        "No network interface on this machine has this address. Run `ip address` to list the "
          + "addresses."
      case EACCES:
        "Ports below 1024 require the CAP_NET_BIND_SERVICE capability. Choose a higher port."
      default: "Choose another address or port."
      }
  }
}
