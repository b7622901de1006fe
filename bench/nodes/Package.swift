// swift-tools-version: 6.2
// Measures the cost of messages between two nodes. Run `swift run -c release --package-path bench/nodes`.
import PackageDescription

let package = Package(
  name: "node-bench",
  dependencies: [.package(name: "millrace", path: "../..")],
  targets: [
    .executableTarget(
      name: "NodeBench",
      dependencies: [
        .product(name: "Engine", package: "millrace"),
        .product(name: "Gateway", package: "millrace"),
        .product(name: "Wire", package: "millrace"),
      ],
      swiftSettings: [.unsafeFlags(["-cross-module-optimization"])])
  ]
)
