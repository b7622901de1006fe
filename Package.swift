// swift-tools-version: 6.2
// Millrace: durable, partitioned event streams that need nothing but HTTP. docs/architecture.md describes the modules.
import PackageDescription

let house: [SwiftSetting] = [
  .swiftLanguageMode(.v6),
  .treatAllWarnings(as: .error),
]

/// For modules whose code must be inlined into other modules, such as Wire's scanners into Gateway's handlers. These
/// settings make compilation slower.
let hot: [SwiftSetting] =
  house + [.unsafeFlags(["-cross-module-optimization"], .when(configuration: .release))]

/// For modules without a hot path. They compile faster when they are optimized for size.
let cold: [SwiftSetting] = house + [.unsafeFlags(["-Osize"], .when(configuration: .release))]

/// For modules that only start, configure and stop other code. They compile in about a third of the time.
let unoptimized: [SwiftSetting] =
  house + [.unsafeFlags(["-Onone", "-assert-config", "Release"], .when(configuration: .release))]

let package = Package(
  name: "millrace",
  products: [
    .executable(name: "millrace", targets: ["millrace"]),
    // The packages in fuzz/ and bench/ depend on these libraries.
    .library(name: "Wire", targets: ["Wire"]),
    .library(name: "Membership", targets: ["Membership"]),
    .library(name: "Engine", targets: ["Engine"]),
    .library(name: "Gateway", targets: ["Gateway"]),
  ],
  dependencies: [
    .package(url: "https://github.com/apple/swift-nio", from: "2.101.0"),
    .package(url: "https://github.com/apple/swift-collections", from: "1.6.0"),
    .package(url: "https://github.com/apple/swift-log", from: "1.16.0"),
    .package(url: "https://github.com/apple/swift-argument-parser", from: "1.8.0"),
  ],
  targets: [
    .systemLibrary(
      name: "CNghttp2", pkgConfig: "libnghttp2", providers: [.apt(["libnghttp2-dev"])]),
    .systemLibrary(name: "COpenSSL", pkgConfig: "openssl", providers: [.apt(["libssl-dev"])]),
    .systemLibrary(name: "CJansson", pkgConfig: "jansson", providers: [.apt(["libjansson-dev"])]),
    .systemLibrary(name: "CSQLite", pkgConfig: "sqlite3", providers: [.apt(["libsqlite3-dev"])]),
    .systemLibrary(
      name: "CCurl", pkgConfig: "libcurl", providers: [.apt(["libcurl4-openssl-dev"])]),
    // Compiled against the headers of libnats-dev. The library itself is loaded at run time, and only for a cluster.
    .target(name: "CNats", publicHeadersPath: "."),
    .systemLibrary(name: "CZlib", pkgConfig: "zlib", providers: [.apt(["zlib1g-dev"])]),
    .systemLibrary(name: "CZstd", pkgConfig: "libzstd", providers: [.apt(["libzstd-dev"])]),
    .systemLibrary(name: "CPlatform"),
    .target(name: "CDocuments"),
    .target(
      name: "Wire",
      dependencies: [
        "CJansson", "COpenSSL", "CZlib", "CPlatform",
        .product(name: "NIOCore", package: "swift-nio"),
      ],
      swiftSettings: hot),
    .target(
      name: "Storage",
      dependencies: [
        "Wire", "CSQLite", "CNats", "CPlatform",
        .product(name: "DequeModule", package: "swift-collections"),
        .product(name: "NIOCore", package: "swift-nio"),
      ],
      swiftSettings: hot),
    .target(
      name: "SQL",
      dependencies: [
        "Wire", "CSQLite", "CPlatform",
        .product(name: "DequeModule", package: "swift-collections"),
        .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "NIOPosix", package: "swift-nio"),
      ],
      swiftSettings: house),
    .target(
      name: "Engine",
      dependencies: [
        "Wire", "Storage",
        .product(name: "DequeModule", package: "swift-collections"),
        .product(name: "HeapModule", package: "swift-collections"),
        .product(name: "NIOCore", package: "swift-nio"),
      ],
      swiftSettings: house),
    .target(
      name: "IO",
      dependencies: [
        "Wire", "Engine", "CPlatform",
        .product(name: "DequeModule", package: "swift-collections"),
        .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "NIOPosix", package: "swift-nio"),
        .product(name: "Logging", package: "swift-log"),
      ],
      swiftSettings: house),
    .target(
      name: "Membership",
      dependencies: [
        "Wire", "CPlatform",
        .product(name: "HeapModule", package: "swift-collections"),
        .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "NIOPosix", package: "swift-nio"),
        .product(name: "Logging", package: "swift-log"),
      ],
      swiftSettings: cold),
    .target(
      name: "Gateway",
      dependencies: [
        "Wire", "Engine", "IO", "CNghttp2", "COpenSSL", "CDocuments", "CCurl", "CPlatform",
        "CZlib", "CZstd",
        .product(name: "DequeModule", package: "swift-collections"),
        .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "NIOPosix", package: "swift-nio"),
        .product(name: "Logging", package: "swift-log"),
      ],
      swiftSettings: house),
    .target(
      name: "CLI",
      dependencies: [
        "Wire", "CCurl", "CPlatform",
        .product(name: "ArgumentParser", package: "swift-argument-parser"),
        .product(name: "NIOCore", package: "swift-nio"),
      ],
      swiftSettings: cold),
    .executableTarget(
      name: "millrace",
      dependencies: [
        "Wire", "CLI", "Membership", "Engine", "IO", "Gateway", "SQL", "CPlatform",
        .product(name: "ArgumentParser", package: "swift-argument-parser"),
        .product(name: "Logging", package: "swift-log"),
        .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "NIOPosix", package: "swift-nio"),
      ],
      swiftSettings: unoptimized),
    // Helpers that several test modules share: seed counts, random JSON and records, and free ports.
    .target(
      name: "Samples", dependencies: ["Wire", .product(name: "NIOCore", package: "swift-nio")],
      path: "Tests/Samples", swiftSettings: house),
    .testTarget(
      name: "WireTests",
      dependencies: ["Wire", "Samples", .product(name: "NIOCore", package: "swift-nio")],
      exclude: ["Golden"], swiftSettings: house),
    .testTarget(
      name: "SQLTests",
      dependencies: [
        "SQL", "Wire", "Samples", "CSQLite", .product(name: "NIOCore", package: "swift-nio"),
      ],
      swiftSettings: house),
    .testTarget(
      name: "MembershipTests",
      dependencies: [
        "Membership", "Wire", "Samples", .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "HeapModule", package: "swift-collections"),
        .product(name: "NIOPosix", package: "swift-nio"),
        .product(name: "Logging", package: "swift-log"),
      ],
      exclude: ["Golden"], swiftSettings: house),
    .testTarget(
      name: "EngineTests", dependencies: ["Engine", "Simulator", "Samples", "CPlatform"],
      swiftSettings: house),
    .testTarget(
      name: "IOTests",
      dependencies: [
        "IO", "Engine", "Wire", "Samples", "millrace",
        .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "NIOPosix", package: "swift-nio"),
      ],
      swiftSettings: house),
    // The simulator is a library, so that the tests and `make sim` run the same code.
    .target(
      name: "Simulator",
      dependencies: ["Engine", "IO", "Wire", .product(name: "NIOCore", package: "swift-nio")],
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
        "Membership", "Simulator", "Wire", .product(name: "NIOCore", package: "swift-nio"),
        .product(name: "HeapModule", package: "swift-collections"),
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
        .product(name: "NIOPosix", package: "swift-nio"),
      ],
      swiftSettings: house),
    // The packages in fuzz/ build the same fuzz targets for libFuzzer.
    .testTarget(
      name: "FuzzTests",
      dependencies: [
        "Wire", "Membership", "Gateway", "CJansson",
        .product(name: "Logging", package: "swift-log"),
        .product(name: "NIOEmbedded", package: "swift-nio"),
      ],
      swiftSettings: house),
    .testTarget(
      name: "CommandTests",
      dependencies: [
        "millrace", "Membership", "Wire", "Samples",
        .product(name: "NIOPosix", package: "swift-nio"),
      ],
      swiftSettings: house),
  ]
)
