// Tests the parsing of scopes and the permissions that they grant.
import Testing

@testable import Engine
@testable import EngineCore

@Suite struct ScopesTests {
  @Test(arguments: [
    "streams:read:orders.*", "streams:append:*", "subscriptions:consume:a", "connectors:admin",
    "metrics:read", "admin", "streams:read:_audit", "streams:manage:_audit",
  ])
  func `a valid scope round-trips through its text`(text: String) {
    #expect(Scope(text)?.text == text)
  }

  @Test(arguments: [
    "", "read", "streams:read", "streams:read:", "streams:read:a*b", "streams:read:**",
    "streams:read:-a", "streams:write:a", "streams:append:_audit", "streams:read:_a",
    "streams:read:_audit*", "admin:*", "*", " admin", "Admin",
  ])
  func `an invalid scope is rejected`(text: String) {
    #expect(Scope(text) == nil)
  }

  @Test func `a scope grants only its action on an exact name or a prefix`() throws {
    let scopes = try #require(Scopes("streams:read:a.* streams:append:c"))
    #expect(scopes.allow(.readStreams, on: "a.1"))
    #expect(!scopes.allow(.readStreams, on: "a"))
    #expect(scopes.allow(.appendToStreams, on: "c"))
    #expect(!scopes.allow(.appendToStreams, on: "cc"))
    #expect(!scopes.allow(.appendToStreams, on: "a.1"))
    #expect(scopes.allow(.anyOfStreams, on: "c"))
    #expect(scopes.allow(.readStreams) && !scopes.allowAlways(.readStreams))
    #expect(!scopes.allow(.cluster))
  }

  @Test func `admin grants every right, but not an empty set of rights`() {
    #expect(Scopes.everything.allowAlways(.cluster))
    #expect(Scopes.everything.allow(.consumeSubscriptions, on: "any"))
    #expect(!Scopes.everything.allow([], on: "any"))
    #expect(Scopes.everything.onlyReading.text == "streams:read:*")
  }

  @Test func `the audit stream requires a scope with its exact name`() throws {
    let wide = try #require(Scopes("admin streams:read:* streams:append:* streams:manage:*"))
    #expect(!wide.allow(.any, on: "_audit"))
    let named = try #require(Scopes("admin streams:read:_audit"))
    #expect(named.allow(.readStreams, on: "_audit") && !named.allow(.manageStreams, on: "_audit"))
    #expect(named.onlyReading.allow(.readStreams, on: "_audit"))
    #expect(Scopes.unasked.allow(.manageStreams, on: "_audit"))
    #expect(!Scopes.unasked.allow(.appendToStreams, on: "_audit"))
  }
}
