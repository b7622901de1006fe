// Tests the table of error codes, problem documents and the conversion of lower-level errors.
import Engine
import NIOCore
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import HTTPTransport

struct ProblemTests {
  @Test func `codes are snake case, titles are sentences, statuses are errors`() {
    for code in ErrorCode.allCases {
      #expect(code.rawValue.allSatisfy { $0.isLowercase || $0 == "_" }, "\(code)")
      #expect(code.row.title.first?.isUppercase == true, "\(code)")
      #expect(!code.row.title.hasSuffix("."), "\(code)")
      #expect((400...599).contains(code.row.status), "\(code)")
    }
  }

  @Test func `a problem document has the standard members and any extension members`() throws {
    let problem = Problem(
      .tailMoved, "a \"quoted\"\nthing\u{1}",
      facts: [
        ("tail", .text("1046")), ("line", .number(3)), ("fields", .list(["a\"", "b"])),
        ("shards", .json("[{\"shard\":0}]")),
      ])
    let document = try JSONValue.parse(problem.document(requestID: "r-\"1\""))
    #expect(document["type"] == "urn:millrace:problem:tail_moved")
    #expect(document["title"] == "Shard tail does not match If-Match")
    #expect(document["status"] == 412)
    #expect(document["code"] == "tail_moved")
    #expect(document["detail"] == "a \"quoted\"\nthing\u{1}")
    #expect(document["retryable"] == false)
    #expect(document["applied"] == "no")
    #expect(document["request_id"] == "r-\"1\"")
    #expect(document["tail"] == "1046")
    #expect(document["line"] == 3)
    #expect(document["fields"] == ["a\"", "b"])
    #expect(document["shards"]?[0]?["shard"] == 0)
  }

  @Test func `backpressure errors include Retry-After`() {
    for code in [ErrorCode.overloaded, .idempotencyFull, .producersFull, .stopping, .diskFull] {
      #expect(Problem(code, "").responseHeaders["retry-after"] != nil, "\(code)")
      #expect(code.row.retryable, "\(code)")
    }
    #expect(Problem(.badName, "").responseHeaders["retry-after"] == nil)
  }

  @Test func `append errors keep their details`() {
    func facts(_ error: AppendError) -> String {
      Problem(error).facts.map { "\($0.name)=\($0.value)" }.joined()
    }
    #expect(Problem(AppendError.tailMoved(tail: Offset(1046))).errorCode == .tailMoved)
    #expect(facts(.tailMoved(tail: Offset(1046))) == "tail=text(\"1046\")")
    #expect(facts(.sequenceGap(expected: 7)) == "expected_seq=text(\"7\")")
    #expect(facts(.sequenceTooOld(oldest: 3)) == "oldest_seq=text(\"3\")")
    #expect(facts(.staleProducer(current: 9)) == "current_epoch=text(\"9\")")
  }

  @Test func `stream_in_use lists the dependent resources by kind`() {
    let error = CatalogError.inUse(
      subscriptions: StreamUsers((10..<22).map { "s\($0)" }), connectors: StreamUsers(["items"]))
    let problem = Problem(error, of: .stream)
    #expect(
      problem.detail == "The stream is used by the subscriptions s10, s11, s12, s13, s14, s15, "
        + "s16, s17, s18, s19 and 2 more and by the connector items. "
        + "To delete the stream anyway, add ?force=true.")
    #expect(
      problem.facts.map(\.name)
        == ["subscriptions", "subscription_count", "connectors", "connector_count"])
  }

  @Test func `only a device failure leaves the outcome of an append unknown`() {
    let undecided = Problem(AppendError.device("EIO", applied: .maybe))
    #expect(undecided.applied == .maybe)
    #expect(undecided.status == 500)
    for error: AppendError in [.fenced, .busy, .diskFull, .gone, .stopping, .idempotencyFull] {
      #expect(Problem(error).applied == .no, "\(error)")
    }
  }

  @Test func `transport errors name the exceeded limit`() {
    let problem = Problem(TransportProblem.headersTooLarge(bytesMax: 32768))
    #expect(problem.status == 431)
    #expect(problem.facts.map(\.name) == ["limit", "max"])
    #expect(problem.facts.map(\.value) == [.text("header_bytes_max"), .text("32768")])
    #expect(Problem(TransportProblem.tooManyConnections(countMax: 2)).status == 503)
    #expect(Problem(TransportProblem.malformed(.bareLF)).status == 400)
  }
}
