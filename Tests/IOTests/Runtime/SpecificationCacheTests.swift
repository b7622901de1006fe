// Tests that a cached specification is used only for the program that produced it.
import Testing
import Wire

@testable import IO

struct SpecificationCacheTests {
  private func type(_ words: String...) -> ConnectorType {
    ConnectorType(name: "source-x", kind: .source, program: .command(words))
  }

  @Test func `a changed program invalidates its cached specification`() throws {
    let files = FilesDirectory()
    let program = files.file("program")
    try files.write("program", "one")
    _ = files.file("source-x.json")
    let cache = SpecificationCache(directory: files.path)
    #expect(cache.spec(of: type(program)) == nil)
    cache.keep(["title": "X"], of: type(program))
    #expect(cache.spec(of: type(program)) == ["title": "X"])
    #expect(cache.spec(of: type(program, "--other")) == nil)
    try files.write("program", "another")
    #expect(cache.spec(of: type(program)) == nil)
  }
}
