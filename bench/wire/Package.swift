// swift-tools-version: 6.2
// Measures the hot paths of Wire and of membership packets. Run
// `swift run -c release --package-path bench/wire`.
import PackageDescription

let package = Package(
  name: "wire-bench",
  dependencies: [.package(name: "millrace", path: "../..")],
  targets: [
    .executableTarget(
      name: "WireBench",
      dependencies: [
        .product(name: "Membership", package: "millrace"),
        .product(name: "Wire", package: "millrace"),
      ],
      swiftSettings: [.unsafeFlags(["-cross-module-optimization"])])
  ]
)
