// Resolves a member's addresses and loads its keys and state before it starts.
import Engine
import Logging
import Membership
import NIOCore

/// Everything that a member needs to start.
struct MemberStart {
  let settings: MemberSettings
  let options: MemberOptions
  let logger: Logger
  var setup: MemberSetup
  /// The address to bind the gossip sockets to.
  let bind: SocketAddress
  let keyFile: KeyFile?
  let state: MemberState?

  init(
    _ settings: MemberSettings, _ options: MemberOptions, keyFile: String?
  ) throws(StartFailure) {
    self.settings = settings
    self.options = options
    let logger = Self.makeLogger(options.logFormat)
    self.logger = logger
    bind = try settings.bind.resolved(for: "--bind")
    let advertised = try Self.advertised(settings, bind: bind)
    self.keyFile = keyFile.map { KeyFile($0) }
    let keyring = try self.keyFile.map { file throws(StartFailure) in
      try file.read(for: "--key-file")
    }
    state = try options.state.map { directory throws(StartFailure) in
      try MemberState(directory, of: settings.id, flag: "--state", logger: logger)
    }
    setup = MemberSetup(of: settings.id)
    setup.advertised = advertised
    setup.label = options.label
    setup.keyring = keyring
    setup.join = settings.join
    setup.impairment = settings.impairment
    try state?.begin(&setup)
  }

  private static func makeLogger(_ format: LogFormat) -> Logger {
    Logger(label: "millrace.member") { label in
      LineLogHandler(format: format, clock: SystemTime(), label: label, logLevel: .info)
    }
  }

  // MARK: Addresses

  private static func advertised(
    _ settings: MemberSettings, bind: SocketAddress
  ) throws(StartFailure) -> Endpoint? {
    guard let advertise = settings.advertise else {
      guard !bind.isAnyAddress else {
        throw StartFailure(
          reason:
            "--bind: \(settings.bind.host) is a wildcard address, which other members cannot "
            + "connect to",
          hint:
            "Specify the address to announce, such as --advertise 10.0.0.7:\(settings.bind.port).")
      }
      return nil
    }
    let address = try advertise.resolved(for: "--advertise")
    guard let endpoint = Endpoint(address), endpoint.isUnicast else {
      throw StartFailure(
        reason: "--advertise: other members cannot reach \(advertise)",
        hint: "Specify a unicast address and the port at which this member is reachable.")
    }
    return endpoint
  }
}

extension SocketAddress {
  /// Whether this is the wildcard address 0.0.0.0 or [::].
  var isAnyAddress: Bool {
    switch self {
    case .v4(let address): address.address.sin_addr.s_addr == 0
    case .v6(let address):
      withUnsafeBytes(of: address.address.sin6_addr) { $0.allSatisfy { $0 == 0 } }
    case .unixDomainSocket: false
    }
  }
}
