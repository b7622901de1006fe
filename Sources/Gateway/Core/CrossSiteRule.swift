// Keeps other web sites from making a browser run statements and exports with GET requests.
import Wire

/// An image, a script, a frame, a link or a GET form sends no `Origin`, so `BrowserRules` cannot reject it. The page
/// cannot read the response, but it can load the server, and infer data from how long a statement takes. The browser
/// needs no secret for that if the server has no tokens, or if a client certificate or a proxy authenticates it.
enum CrossSiteRule {
  /// Whether a page of another origin may have caused the request. `head` must have passed `BrowserRules`.
  static func mayBeForeign(_ head: RequestHead) -> Bool {
    let headers = head.headers
    // `BrowserRules` has rejected every origin that the operator has not allowed.
    if headers["origin"] != nil { return false }
    // A browser can label a prefetch that a page asked for as the user's own navigation.
    if headers["sec-purpose"] != nil || headers["purpose"] != nil { return true }
    if let site = headers["sec-fetch-site"] { return site != "same-origin" && site != "none" }
    // Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback addresses. Elsewhere, a page can also omit
    // `Referer`, so a browser must prove with that header that the page is the server's own.
    if let referer = headers["referer"] {
      let own = (head.isTLS ? "https://" : "http://") + head.authority + "/"
      return !referer.lowercased().hasPrefix(own.lowercased())
    }
    return isBrowser(headers)
  }

  /// Every browser names Gecko in its `User-Agent`, and a page cannot change that header without sending `Origin`.
  /// Spreadsheets and PowerShell also call themselves Mozilla, so that word is not enough.
  private static func isBrowser(_ headers: Headers) -> Bool {
    headers["user-agent"]?.contains("Gecko") == true
      || headers["accept"]?.hasPrefix("image/") == true
  }
}

extension Request {
  /// - Throws: `foreign_origin` if another site may have made a browser send this request. A verified ticket is
  ///   exempt, because a browser never adds one by itself.
  package func rejectCrossSite() throws(Problem) {
    guard !access.isTicket, CrossSiteRule.mayBeForeign(head) else { return }
    throw Problem(
      .foreignOrigin,
      "Another site may have caused this request, so the server does not run it. Enter the URL in "
        + "the address bar over HTTPS or on localhost, use a ticket, or call fetch from an origin "
        + "that is listed in --cors-origins.")
  }
}
