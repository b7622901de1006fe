// Chooses a response's content coding from the Accept-Encoding header (RFC 9110 §12.5.3).

/// The raw values are those of `Content-Encoding`.
package enum ContentCoding: String, CaseIterable, Sendable {
  case gzip, zstd
}

/// The `Accept-Encoding` headers of a request.
package struct AcceptEncoding {
  /// The entries have the same syntax as those of `Accept`.
  private let entries: [MediaRange]

  package init(_ headers: Headers) {
    entries = headers.all("accept-encoding").flatMap { $0.split(separator: ",") }
      .compactMap { MediaRange($0) }
  }

  /// Whether the client accepts `coding` and does not prefer an uncompressed response to it.
  package func allows(_ coding: ContentCoding) -> Bool {
    let quality = quality(of: coding.rawValue)
    return quality > 0 && quality >= self.quality(of: "identity")
  }

  /// The allowed coding with the highest quality, or nil. A tie goes to zstd, which is faster, but only if the client
  /// names it: many clients that send `*` cannot decode it.
  var preferred: ContentCoding? {
    let (gzip, zstd) = (quality(of: "gzip"), quality(of: "zstd"))
    let prefersZstd = zstd > gzip || (zstd == gzip && entry("zstd") != nil)
    let best: ContentCoding = prefersZstd ? .zstd : .gzip
    return allows(best) ? best : nil
  }

  /// `x-gzip` is an alias of `gzip` (RFC 9110 §8.4.1.3).
  private func entry(_ name: String) -> MediaRange? {
    entries.first { $0.type == name || $0.type == "x-gzip" && name == "gzip" }
  }

  private func quality(of name: String) -> Double { (entry(name) ?? entry("*"))?.quality ?? 0 }
}
