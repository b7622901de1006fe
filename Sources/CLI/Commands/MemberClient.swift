// The request that `millrace member keys` sends to a standalone member.
import Wire

package enum MemberClient {
  package struct Failure: Error, CustomStringConvertible {
    package let description: String
    package init(_ description: String) { self.description = description }
  }

  /// Returns the `/members` document of the member at `address` (HOST:PORT), or nil if the response is not JSON. The
  /// request uses no credentials and no proxy, and is not retried.
  package static func members(at address: String) throws(Failure) -> JSONValue? {
    let client = Client(ServerEndpoint(url: "http://\(address)", usesProxy: false))
    var request = ClientRequest("GET", "/members")
    request.timeout = .seconds(5)
    var outcome: Client.Outcome?
    client.begin(request) { outcome = $0 }
    while true {
      switch outcome {
      case nil:
        try? client.poll()
        if let signal = Interruption.signal { Interruption.end(by: signal) }
      case .success(let response) where response.status == 200:
        return JSONValue.parsing(response.body)
      case .success(let response): throw Failure("\(address) returned status \(response.status)")
      case .failure(let error):
        let step = error.isUnsent ? "cannot connect to a member" : "cannot read the response"
        throw Failure("\(address): \(step): \(error.reason)")
      }
    }
  }
}
