// Explains TLS errors, which libcurl and OpenSSL report in terms of the protocol.

enum TLSDiagnosis {
  /// Fragments of libcurl's error text, with the cause that each suggests. The first match applies.
  private static let causes: [(fragments: [String], cause: String)] = [
    (
      ["wrong version number", "packet length too long", "record layer failure"],
      "the endpoint does not seem to use TLS on this port; check the port, or use http://"
    ),
    (
      ["alert certificate required"],
      "the endpoint requires a client certificate; set delivery.tls.certificate and its key"
    ),
    (
      ["alert certificate expired"],
      "the endpoint rejected the client certificate as expired; renew delivery.tls.certificate"
    ),
    (
      [
        "alert unknown ca", "alert bad certificate", "alert certificate", "alert access denied",
        "alert unsupported certificate", "alert decrypt error",
      ],
      "the endpoint did not accept the client certificate; check that delivery.tls.certificate is "
        + "set, includes its intermediate certificates, and is from a CA that the endpoint trusts"
    ),
    (
      ["alert protocol version", "unsupported protocol"],
      "the endpoint supports neither TLS 1.2 nor TLS 1.3"
    ),
    (
      ["alert handshake failure"],
      "the endpoint probably requires a client certificate (delivery.tls), or has no cipher in "
        + "common with this server"
    ),
    (["unrecognized name"], "the endpoint does not serve this host name; check the URL"),
    (["certificate has expired"], "the endpoint's certificate has expired and must be renewed"),
    (
      ["not yet valid"],
      "the endpoint's certificate is not valid yet; check the clocks of both machines"
    ),
    (
      ["subject name", "subjectaltname"],
      "the endpoint's certificate is for another host name; use a name that it lists in the URL"
    ),
    (
      ["self-signed", "self signed", "issuer certificate", "verify the first certificate"],
      "the endpoint's certificate is from an unknown CA, or lacks an intermediate certificate; "
        + "to trust a private CA, set delivery.tls.ca or --webhook-ca"
    ),
    (
      ["in connection to", "unexpected eof"],
      "the endpoint closed the connection during TLS; it may require a client certificate, or not "
        + "use TLS on this port"
    ),
  ]

  /// Returns the likely cause of the error that libcurl describes with `message`, if it is a known one.
  static func cause(of message: String) -> String? {
    let message = message.lowercased()
    return causes.first { $0.fragments.contains { message.contains($0) } }?.cause
  }
}
