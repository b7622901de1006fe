// Tests route matching, resource names and query parsing.
import Engine
import Testing
import Wire

@testable import Gateway
@testable import GatewayCore

private let nothing: Route.Handler = { _ throws(Problem) in }
private let router = Router([
  Route("GET", "/", "home", nothing),
  Route("GET", "/v1/things", "list", nothing),
  Route("PUT", "/v1/things/{thing}", "put", nothing),
  Route("GET", "/v1/things/{thing}", "get", nothing),
  Route("POST", "/v1/things/{thing}:act", "act", nothing),
  Route("POST", "/v1/things/{thing}/parts/{part}:act", "actOnPart", nothing),
  Route("GET", "/v1/things/{thing}/parts/{part}/more", "more", nothing),
])

private func found(_ method: String, _ path: String) -> String {
  switch router.match(method: method, path: path).outcome {
  case .route(let index): router.routes[index].operation
  case .preflight(let allow): "options \(allow)"
  case .method(let allow): "405 \(allow)"
  case .none: "404"
  }
}

struct RouterTests {
  @Test(arguments: [
    ("GET", "/", "home"),
    ("GET", "/v1/things", "list"),
    ("HEAD", "/v1/things", "list"),
    ("PUT", "/v1/things/a", "put"),
    ("GET", "/v1/things/a%2Fb", "get"),
    ("POST", "/v1/things/a:act", "act"),
    ("POST", "/v1/things/a:b:act", "act"),
    ("POST", "/v1/things/a/parts/0:act", "actOnPart"),
    ("GET", "/v1/things/a/parts/0/more", "more"),
    // A colon without a known action is part of the name, which name validation then rejects.
    ("PUT", "/v1/things/a:b", "put"),
    ("GET", "/v1/things/a:b/parts/0/more", "more"),
  ])
  func `a path finds its route`(method: String, path: String, operation: String) {
    #expect(found(method, path) == operation)
  }

  @Test(arguments: [
    "", "//", "/v1", "/v1/", "/v1/thing", "/v1//things", "//v1/things", "/v1/things/", "/v2/things",
    "/v1/things/a/", "/v1/things/a/parts", "/v1/things/a/parts/0", "/v1/things/a/parts/0/more/",
    "/v1/things/../things", "*", "v1/things", "/V1/things",
  ])
  func `unknown paths match no route`(path: String) {
    #expect(found("GET", path) == "404")
  }

  @Test func `an unknown action is not found rather than a wrong method`() {
    #expect(found("POST", "/v1/things/a:nope") == "404")
    #expect(found("POST", "/v1/things/a") == "405 PUT, GET, HEAD, OPTIONS")
  }

  @Test func `an unsupported method gets the list of allowed methods`() {
    #expect(found("DELETE", "/v1/things/a") == "405 PUT, GET, HEAD, OPTIONS")
    #expect(found("GET", "/v1/things/a:act") == "405 POST, OPTIONS")
    #expect(found("get", "/v1/things") == "405 GET, HEAD, OPTIONS")
  }

  @Test func `OPTIONS matches only known paths`() {
    #expect(found("OPTIONS", "/v1/things/a") == "options PUT, GET, HEAD, OPTIONS")
    #expect(found("OPTIONS", "*") == "options GET, HEAD, OPTIONS")
    #expect(found("OPTIONS", "/v1/nothing") == "404")
  }

  @Test func `parameters are the bytes between the slashes, without the action`() {
    let path = "/v1/things/caf%C3%A9/parts/12:act"
    let match = router.match(method: "POST", path: path)
    let bytes = Array(path.utf8)
    #expect(String(decoding: bytes[match.first!], as: UTF8.self) == "caf%C3%A9")
    #expect(String(decoding: bytes[match.second!], as: UTF8.self) == "12")
  }

  @Test func `operation IDs and templates are unique`() {
    let operations = Routes.all.map(\.operation)
    #expect(Set(operations).count == operations.count)
    let offsets = Routes.all.map { "\($0.method) \($0.template)" }
    #expect(Set(offsets).count == offsets.count)
  }
}

struct NameTests {
  @Test(arguments: [
    "a", "0", "orders", "A.b_c~d-e", String(repeating: "x", count: 255), "orders.dead", "a..b",
  ])
  func `valid resource names are accepted`(name: String) {
    #expect(ResourceName.isValid(name))
  }

  @Test(arguments: [
    "", "_system", ".", "..", ".a", "-a", "~a", "a b", "a/b", "a:b", "é", "a\u{0}", "a\n",
    "../../etc/passwd", String(repeating: "x", count: 256),
  ])
  func `invalid resource names are rejected`(name: String) {
    #expect(!ResourceName.isValid(name))
  }
}

struct QueryTests {
  private func problem(_ raw: String, known: [String] = ["a", "b"]) -> Problem? {
    do throws(Problem) {
      _ = try Query(raw, known: known)
      return nil
    } catch {
      return error
    }
  }

  @Test func `values are percent-decoded, and plus signs become spaces`() throws {
    let query = try Query("a=x%20y+z%2B&b=%C3%A9%3D&", known: ["a", "b"])
    #expect(query["a"] == "x y z+")
    #expect(query["b"] == "é=")
    #expect(try Query("a", known: ["a"])["a"] == "")
    #expect(try Query("a==b", known: ["a"])["a"] == "=b")
  }

  @Test func `an unknown parameter is rejected by name`() {
    let problem = problem("a=1&color=red")
    #expect(problem?.errorCode == .unknownField)
    #expect(problem?.facts.first?.value == .text("color"))
  }

  @Test(arguments: ["a=1&a=2", "a=1&%61=2", "a=%", "a=%4", "a=%zz", "a=%ff", "a=%c0%80"])
  func `repeated and malformed parameters are rejected`(raw: String) {
    #expect(problem(raw)?.errorCode == .badParameter)
  }

  @Test(arguments: ["", "0", "1001", "-1", "+1", "01", "1.0", "1e2", " 1", "99999999999999999999"])
  func `a malformed or out-of-range integer is rejected`(text: String) throws {
    let query = try Query(
      "n=\(text.replacing("+", with: "%2B").replacing(" ", with: "%20"))", known: ["n"])
    #expect(throws: Problem.self) { try query.integer("n", in: 1...1000) }
  }

  @Test func `an integer in range is accepted, and an absent one is nil`() throws {
    #expect(try Query("n=1000", known: ["n"]).integer("n", in: 1...1000) == 1000)
    #expect(try Query().integer("n", in: 1...1000) == nil)
  }

  @Test func `a flag is true or false`() throws {
    #expect(try Query("f=true", known: ["f"]).flag("f") == true)
    #expect(try Query("", known: ["f"]).flag("f") == nil)
    for empty in ["f", "f="] {
      #expect(throws: Problem.self) { try Query(empty, known: ["f"]).flag("f") }
    }
    #expect(try Query("f=false", known: ["f"]).flag("f") == false)
    #expect(throws: Problem.self) { try Query("f=yes", known: ["f"]).flag("f") }
  }

  @Test func `a duration has a unit and a limit`() throws {
    func wait(_ text: String) throws(Problem) -> Duration? {
      try Query("wait=\(text)", known: ["wait"]).duration("wait", max: .seconds(60))
    }
    #expect(try wait("20s") == .seconds(20))
    #expect(try wait("1m") == .seconds(60))
    for text in ["61s", "20", "-1s", "1.5s", "", "s"] {
      #expect(throws: Problem.self) { try wait(text) }
    }
  }
}
