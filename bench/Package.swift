// swift-tools-version: 6.2
// The load generators. They are a separate package, so that they and the product do not depend on each other.
import PackageDescription

let package = Package(
  name: "millrace-bench",
  targets: [
    .systemLibrary(name: "CLinux"),
    .executableTarget(
      name: "load",
      dependencies: ["CLinux"],
      swiftSettings: [
        .swiftLanguageMode(.v6),
        .treatAllWarnings(as: .error),
        .unsafeFlags(["-Ounchecked"], .when(configuration: .release)),
      ]),
  ]
)
