// Describes why the server could not start, and how to fix it.
import Engine
import Gateway
import Glibc
import NIOCore
import Wire

/// A startup error for the operator.
struct StartFailure: Error, CustomStringConvertible {
  var reason: String
  var hint: String
  /// The exit code of the process.
  var code = EXIT_FAILURE
  var description: String { "\(reason)\n\(hint)" }
}

extension StartFailure {
  init(_ error: StoreOpenError, data: String, names: [ShardID: ShardName] = [:]) {
    switch error {
    case .locked(let process):
      reason =
        "\(data) is in use by another millrace process" + (process.map { " (process \($0))" } ?? "")
      hint = """
        A server, `millrace inspect` or `millrace verify` holds the lock on this directory. Stop \
        that process first, or choose another directory with --data.
        """
    case .disk(let error) where error.kind == .full: self = .diskFull(data, "\(error)")
    case .disk(let error):
      reason = "--data: cannot use \(data): \(error)"
      hint =
        error.code == ENOTDIR
        ? "This path, or a part of it, is a file. Specify a directory."
        : "Check that this user can write to the directory and that the disk has free space."
    case .checkpoint(let lane, let error):
      reason = "cannot read \(data)/lanes/\(lane)/checkpoint.db: \(error)"
      hint = Self.restore(data)
    case .foreign(let file, let what):
      reason = "\(data)/\(file): \(what)"
      hint =
        "Set --data to an empty directory, or to a data directory that this version of Millrace "
        + "supports."
    case .mismatched(let file, let what):
      reason = "\(data)/\(file): \(what)"
      hint = """
        The files in \(data) are inconsistent with each other. Nothing was changed. Put back the \
        missing files, or restore the whole directory from a single backup. Run `millrace inspect \
        \(data)` to see its contents.
        """
    case .damaged(let damages):
      reason = damages.map { damage in
        """
        \(data)/\(damage.file) is corrupt at byte \(damage.position): \(damage.reason). The server \
        will not discard the affected records automatically, because they were acknowledged.

        """
      }.joined()
      hint = """
        Starting with --truncate-damaged would discard the following data after the corruption:
        \(damages.flatMap { $0.words(names) }.map { "  \($0)\n" }.joined())\
        Nothing was changed. Run `millrace verify \(data)` to list all corruption. Then restore \
        the directory from a backup, or copy the directory and start with --truncate-damaged.
        """
    }
  }

  static func diskFull(_ data: String, _ cause: String) -> StartFailure {
    StartFailure(
      reason: "--data: cannot use \(data) because the disk is full (\(cause))",
      hint: """
        Free or add disk space, then try again. Do not delete files in \(data). If you changed \
        --loops or the number of cores, start with the previous --loops, which needs less space.
        """)
  }

  static func newerFormat(_ version: Int) -> StartFailure {
    StartFailure(
      reason: "\(CatalogLoadError.newerFormat(version))",
      hint: """
        Nothing was changed. Start the version that last used the store. To return to this \
        version, restore a backup from before the upgrade.
        """)
  }

  init(_ damage: CatalogLoadError, data: String) {
    if case .newerFormat(let version) = damage {
      self = .newerFormat(version)
      return
    }
    reason = "cannot read the catalog in \(data): \(damage)"
    hint = Self.restore(data)
  }

  init(_ error: MetaError, data: String) {
    reason = "cannot open \(data)/catalog.db: \(error)"
    hint = "Check the permissions of the data directory. " + Self.restore(data)
  }

  init(_ error: CatalogError, data: String) {
    reason = "cannot write the catalog in \(data): \(error)"
    hint = "Check that the disk is writable and has free space, then start the server again."
  }

  init(_ error: TLSError) {
    let (setting, advice) =
      switch error {
      case .certificate:
        (
          "tls-cert",
          "The file must be PEM, with the server certificate first, followed by any intermediate "
            + "certificates."
        )
      case .notInForce: ("tls-cert", "Renew the certificate, and check this machine's clock.")
      case .key:
        (
          "tls-key",
          "The file must contain the certificate's private key as PEM, without a passphrase."
        )
      case .clientAuthority:
        ("tls-client-ca", "The file must contain one or more CA certificates as PEM.")
      case .authority: ("webhook-ca", "The file must contain one or more CA certificates as PEM.")
      }
    reason = "--\(setting): \(error)"
    hint = advice
  }

  private static func restore(_ data: String) -> String {
    "Check the disk (dmesg), and restore \(data) from a backup."
  }

  static func listening(
    flag: String = "--listen", on address: ListenAddress, _ error: any Error
  ) -> StartFailure {
    let code = (error as? IOError)?.errnoCode
    let words = code.map { String(cString: strerror($0)) } ?? "\(error)"
    let hint =
      switch code {
      case EADDRNOTAVAIL:
        "No network interface on this machine has this address. Run `ip address` to list the "
          + "addresses."
      case EACCES:
        "Ports below 1024 require the CAP_NET_BIND_SERVICE capability. Choose a higher port."
      default:
        "Run `ss -ltnp` to check whether another process is using the port, or choose another "
          + "address with \(flag)."
      }
    return StartFailure(reason: "\(flag): cannot listen on \(address): \(words)", hint: hint)
  }
}

extension LogDamage {
  /// Describes the data that truncating the log would discard, one line per range.
  func words(_ names: [ShardID: ShardName]) -> [String] {
    var words = losses.map { $0.words(names) }
    if unknownBytes > 0 {
      words.append("\(unknownBytes) bytes that cannot be attributed to any shard")
    }
    return words.isEmpty ? ["no identifiable records after the corruption"] : words
  }
}
