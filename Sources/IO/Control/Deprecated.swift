// Keeps the public names of earlier releases available.

@available(*, deprecated, renamed: "SecretRedactor")
public typealias Scrubber = SecretRedactor

extension SecretRedactor {
  @available(*, deprecated, renamed: "redact(_:)")
  public func scrub(_ text: String) -> String { redact(text) }
}
