// swift-tools-version: 6.2
// Millrace: durable, partitioned event streams that need nothing but HTTP. docs/dev/architecture.md describes the
// modules.
import PackageDescription

/// Set by `make dev` and `make test`, which optimize only the dependencies (docs/design/server.md#modules).
let isDevelopment = Context.environment["MILLRACE_DEV"] == "1"

/// Without the second flag, another compiler process would check each module's declarations again.
let unoptimized = ["-Onone", "-no-emit-module-separately-wmo"]

let house: [SwiftSetting] =
  [.swiftLanguageMode(.v6), .treatAllWarnings(as: .error)]
  + (isDevelopment ? [.define("DEBUG"), .unsafeFlags(unoptimized + ["-enable-testing"])] : [])

/// How a release build compiles a module.
enum Optimization {
  /// For the control plane, which compiles in about a quarter of the time.
  case none
  case speed
  /// For code that must be inlined into other modules, such as Wire's scanners into the handlers.
  case speedAcrossModules

  var flags: [String] {
    switch self {
    case .none: unoptimized + ["-assert-config", "Release"]
    case .speed: []
    case .speedAcrossModules: ["-cross-module-optimization"]
    }
  }

  var settings: [SwiftSetting] {
    isDevelopment ? house : house + [.unsafeFlags(flags, .when(configuration: .release))]
  }
}

let nio = Target.Dependency.product(name: "NIOCore", package: "swift-nio")
let posix = Target.Dependency.product(name: "NIOPosix", package: "swift-nio")
let deque = Target.Dependency.product(name: "DequeModule", package: "swift-collections")
let heap = Target.Dependency.product(name: "HeapModule", package: "swift-collections")
let logging = Target.Dependency.product(name: "Logging", package: "swift-log")
let arguments = Target.Dependency.product(name: "ArgumentParser", package: "swift-argument-parser")

/// A Swift library whose files are in `Sources/<folder>`.
func module(
  _ name: String, in folder: String, _ optimization: Optimization, _ uses: [Target.Dependency]
) -> Target {
  .target(
    name: name, dependencies: uses, path: "Sources/\(folder)", swiftSettings: optimization.settings)
}

let package = Package(
  name: "millrace",
  products: [
    .executable(name: "millrace", targets: ["millrace"]),
    // Only for fuzz/, which imports these modules with @testable.
    .library(name: "_FuzzedModules", targets: ["Gateway", "Membership", "SQLCore", "S3"]),
  ],
  dependencies: [
    .package(url: "https://github.com/apple/swift-nio", .upToNextMinor(from: "2.101.0")),
    .package(url: "https://github.com/apple/swift-collections", .upToNextMinor(from: "1.6.0")),
    .package(url: "https://github.com/apple/swift-log", .upToNextMinor(from: "1.16.0")),
    .package(url: "https://github.com/apple/swift-argument-parser", .upToNextMinor(from: "1.8.0")),
  ],
  targets: [
    .systemLibrary(
      name: "CNghttp2", path: "Sources/System/CNghttp2", pkgConfig: "libnghttp2",
      providers: [.apt(["libnghttp2-dev"])]),
    .systemLibrary(
      name: "COpenSSL", path: "Sources/System/COpenSSL", pkgConfig: "openssl",
      providers: [.apt(["libssl-dev"])]),
    .systemLibrary(
      name: "CJansson", path: "Sources/System/CJansson", pkgConfig: "jansson",
      providers: [.apt(["libjansson-dev"])]),
    .systemLibrary(
      name: "CSQLite", path: "Sources/System/CSQLite", providers: [.apt(["libsqlite3-dev"])]),
    .systemLibrary(
      name: "CCurl", path: "Sources/System/CCurl", pkgConfig: "libcurl",
      providers: [.apt(["libcurl4-openssl-dev"])]),
    .target(
      name: "CCurlWorkaround", dependencies: ["CCurl", "CNghttp2"],
      path: "Sources/System/CCurlWorkaround", publicHeadersPath: "."),
    // Compiled against the headers of libnats-dev. The library itself is loaded at run time, and only for a cluster.
    .target(name: "CNats", path: "Sources/System/CNats", publicHeadersPath: "."),
    .systemLibrary(
      name: "CZlib", path: "Sources/System/CZlib", pkgConfig: "zlib",
      providers: [.apt(["zlib1g-dev"])]),
    .systemLibrary(
      name: "CZstd", path: "Sources/System/CZstd", pkgConfig: "libzstd",
      providers: [.apt(["libzstd-dev"])]),
    .systemLibrary(name: "CPlatform", path: "Sources/System/CPlatform"),
    .target(name: "CDocuments", path: "Sources/System/CDocuments"),
    module(
      "Wire", in: "Wire", .speedAcrossModules, ["CJansson", "COpenSSL", "CPlatform", "CZlib", nio]),
    module("StorageCore", in: "Storage/Core", .speedAcrossModules, ["Wire", "CPlatform", nio]),
    module(
      "StorageEmbedded", in: "Storage/Embedded", .speed,
      ["StorageCore", "CPlatform", "CSQLite", nio, deque]),
    module(
      "StorageJetStream", in: "Storage/JetStream", .speed, ["StorageCore", "CNats", nio, deque]),
    module("StorageTiering", in: "Storage/Tiering", .speed, ["StorageCore", "CZstd", nio, deque]),
    module(
      "Storage", in: "Storage/Backup", .none,
      ["StorageEmbedded", "StorageJetStream", "StorageTiering", "CPlatform", nio]),
    module("EngineCore", in: "Engine/Core", .speed, ["StorageCore", nio, deque, heap]),
    module(
      "SubscriptionRuntime", in: "Engine/Subscriptions", .speed, ["EngineCore", nio, deque, heap]),
    module("EngineServices", in: "Engine/Services", .speed, ["EngineCore", "StorageTiering", nio]),
    module(
      "FormatMigrations", in: "Migrations/Store", .none,
      ["EngineServices", "StorageEmbedded", nio]),
    module(
      "Engine", in: "Engine/Control", .none,
      ["SubscriptionRuntime", "FormatMigrations", "Storage", nio]),
    module("BucketControl", in: "Engine/Bucket", .none, ["Engine", nio, logging]),
    module("RunJournals", in: "IO/Journals", .speed, ["EngineCore", nio, deque]),
    module("QueryRuntime", in: "IO/Queries", .speed, ["RunJournals", "SQLErasure", nio]),
    module(
      "ConnectorRuntime", in: "IO/Connectors", .speed, ["RunJournals", "CPlatform", nio, posix]),
    module(
      "IO", in: "IO/Control", .none,
      ["ConnectorRuntime", "QueryRuntime", "Engine", "CPlatform", nio, logging]),
    module(
      "HTTPTransport", in: "Gateway/Transport", .speed,
      ["StorageCore", "CCurl", "CNghttp2", "COpenSSL", "CPlatform", nio, posix, deque, logging]),
    module("S3", in: "Storage/S3", .none, ["HTTPTransport", nio, deque]),
    module(
      "WebhookDelivery", in: "Gateway/Webhooks", .speed,
      ["HTTPTransport", "Engine", nio, deque, logging]),
    module(
      "GatewayCore", in: "Gateway/Core", .speed,
      ["EngineCore", "HTTPTransport", "CNghttp2", "CZlib", "CZstd", nio, posix, logging]),
    module(
      "GatewayRecords", in: "Gateway/Records", .speed,
      ["GatewayCore", "EngineServices", "SubscriptionRuntime", "QueryRuntime", nio, deque]),
    module(
      "Gateway", in: "Gateway/Control", .none,
      ["GatewayRecords", "WebhookDelivery", "IO", "CDocuments", nio, posix, deque, logging]),
    module("SQLErasure", in: "SQL/Erasure", .speed, ["Wire"]),
    module("SQLCore", in: "SQL/Core", .speed, ["SQLErasure", "CSQLite", nio, deque]),
    module("StateMigrations", in: "Migrations/State", .none, ["SQLCore", nio]),
    module(
      "SQL", in: "SQL/Workers", .none, ["StateMigrations", "CPlatform", "CSQLite", nio, deque]),
    module("CLICore", in: "CLI/Core", .speed, ["Wire", "CCurl", nio, arguments]),
    module("CLI", in: "CLI/Commands", .none, ["CLICore", "CPlatform", nio, arguments]),
    module(
      "Membership", in: "Membership", .speed, ["Wire", "CPlatform", nio, posix, heap, logging]),
    .executableTarget(
      name: "millrace",
      dependencies: [
        "Gateway", "CLI", "SQL", "Membership", "S3", "BucketControl", "CCurlWorkaround",
        "CPlatform", nio, posix,
        logging,
        arguments,
      ], swiftSettings: Optimization.none.settings),
    // The benchmarks that call Millrace's modules directly. bench/README.md describes them.
    .executableTarget(
      name: "WireBench", dependencies: ["Membership", "Wire"], path: "bench/wire/Sources/WireBench",
      swiftSettings: Optimization.speedAcrossModules.settings),
    .executableTarget(
      name: "NodeBench", dependencies: ["Gateway"], path: "bench/nodes/Sources/NodeBench",
      swiftSettings: Optimization.speedAcrossModules.settings),
    .executableTarget(
      name: "HTTP1Bench",
      dependencies: [
        "Gateway", .product(name: "NIOEmbedded", package: "swift-nio"),
        .product(name: "NIOHTTP1", package: "swift-nio"),
      ], path: "bench/http1/Sources/HTTP1Bench",
      swiftSettings: Optimization.speedAcrossModules.settings),
    // Helpers that several test modules share: seed counts, random JSON and records, and free ports.
    .target(
      name: "Samples", dependencies: ["Wire", nio],
      path: "Tests/Samples", swiftSettings: house),
    .testTarget(
      name: "WireTests",
      dependencies: ["Wire", "Samples", nio],
      exclude: ["Golden"], swiftSettings: house),
    .testTarget(
      name: "SQLTests",
      dependencies: [
        "SQL", "Wire", "Samples", "CSQLite", nio,
      ],
      swiftSettings: house),
    .testTarget(
      name: "MembershipTests",
      dependencies: [
        "Membership", "Wire", "Samples", nio,
        heap,
        posix,
        logging,
      ],
      exclude: ["Golden"], swiftSettings: house),
    .testTarget(
      name: "EngineTests", dependencies: ["Engine", "Simulator", "Samples", "CPlatform"],
      swiftSettings: house),
    // These tests run the executable. Declaring that dependency would recompile them whenever it is linked.
    .testTarget(
      name: "IOTests",
      dependencies: [
        "IO", "Engine", "Wire", "Samples",
        nio,
        posix,
      ],
      swiftSettings: house),
    // The simulator is a library, so that the tests and `make sim` run the same code.
    .target(
      name: "Simulator",
      dependencies: ["Engine", "IO", "BucketControl", "Wire", nio, logging],
      path: "Tests/Simulator", swiftSettings: house),
    .executableTarget(
      name: "millrace-sim", dependencies: ["Simulator", "Engine", "Wire"],
      path: "Tests/SimulatorCommand",
      swiftSettings: house),
    .testTarget(
      name: "SimulationTests", dependencies: ["Simulator", "Samples"], swiftSettings: house),
    // The membership simulator reuses the main simulator's trace.
    .target(
      name: "MembershipSimulator",
      dependencies: [
        "Membership", "Simulator", "Wire", nio,
        heap,
      ],
      path: "Tests/MembershipSimulator", swiftSettings: house),
    .executableTarget(
      name: "millrace-member-sim", dependencies: ["MembershipSimulator", "Simulator", "Wire"],
      path: "Tests/MembershipSimulatorCommand", swiftSettings: house),
    .testTarget(
      name: "MembershipSimulationTests",
      dependencies: ["MembershipSimulator", "Simulator", "Samples"],
      swiftSettings: house),
    .testTarget(
      name: "GatewayTests",
      dependencies: [
        "Engine", "Gateway", "Wire", "Samples",
        .product(name: "NIOEmbedded", package: "swift-nio"),
        posix,
      ],
      swiftSettings: house),
    // The packages in fuzz/ build the same fuzz targets for libFuzzer.
    .testTarget(
      name: "FuzzTests",
      dependencies: [
        "Wire", "Membership", "Gateway", "SQLCore", "S3", "CJansson",
        logging,
        .product(name: "NIOEmbedded", package: "swift-nio"),
      ],
      swiftSettings: house),
    .testTarget(
      name: "CommandTests",
      dependencies: [
        "millrace", "Membership", "Wire", "Samples",
        posix,
      ],
      swiftSettings: house),
  ]
)

/// Returns the names of this package's targets that `target` uses, directly or indirectly.
func reachableTargets(from target: Target, among targets: [Target]) -> Set<String> {
  var (names, unvisited) = (Set<String>(), [target])
  while let next = unvisited.popLast() {
    for case .byNameItem(let name, _) in next.dependencies where names.insert(name).inserted {
      unvisited += targets.filter { $0.name == name }
    }
  }
  return names
}

// SwiftPM recompiles a module only if a direct dependency has changed. A module that sees a type through a re-export
// would keep its former memory layout, so every indirect dependency is declared too.
for target in package.targets {
  var indirect = reachableTargets(from: target, among: package.targets)
  for case .byNameItem(let name, _) in target.dependencies { indirect.remove(name) }
  target.dependencies += indirect.sorted().map { .byName(name: $0) }
}
