// Parses the Accept header (RFC 9110 §12.5.1).

/// One media range of an Accept header.
package struct MediaRange {
  /// The media type in lower case, without parameters.
  package let type: String
  package var quality = 1.0
  package var framing: String?

  package init?(_ text: Substring) {
    var parts = text.split(separator: ";", omittingEmptySubsequences: false).map { $0.trimmed() }
    guard !parts[0].isEmpty else { return nil }
    type = parts.removeFirst().lowercased()
    for part in parts {
      guard let equals = part.firstIndex(of: "=") else { continue }
      let name = part[..<equals].trimmed().lowercased()
      let value = part[part.index(after: equals)...].trimmed().filter { $0 != "\"" }
      if name == "q" { quality = min(1, max(0, Double(value) ?? 1)) }
      if name == "framing" { framing = value.lowercased() }
    }
  }

  private var specificity: Int { type == "*/*" ? 0 : type.hasSuffix("/*") ? 1 : 2 }

  package func isBetter(than other: MediaRange) -> Bool {
    if quality != other.quality { return quality > other.quality }
    return specificity > other.specificity
  }

  /// Returns the offer that the Accept headers prefer, or nil if they allow none. Ties go to the most specific media
  /// range, and then to the first offer.
  package static func best<Offer>(of offers: [Offer], type: (Offer) -> String, for accept: [String])
    -> Offer?
  {
    let ranges = accept.flatMap { $0.split(separator: ",") }.compactMap { MediaRange($0) }
    if ranges.isEmpty { return offers.first }
    var best: (offer: Offer, range: MediaRange)?
    for offer in offers {
      let patterns = [type(offer), type(offer).prefix { $0 != "/" } + "/*", "*/*"]
      let matches = patterns.compactMap { pattern in ranges.first { $0.type == pattern } }
      guard let range = matches.first, range.quality > 0 else { continue }
      if best.map({ range.isBetter(than: $0.range) }) ?? true { best = (offer, range) }
    }
    return best?.offer
  }
}
