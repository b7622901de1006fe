// What one run of a source passes on to the next, because it is slow to obtain.
import Engine
import Wire

/// Valid for one program and one version of the settings.
struct SourceKnowledge {
  /// A source sends only the columns that it was asked for, so its catalog is discovered again after this multiple of
  /// the time that the discovery took.
  private static let idleTimePerDiscovery = 10

  let type: ConnectorType
  let restarts: Int64
  private var catalog: (offer: ConfiguredCatalog.Offer, expiry: Duration)?
  private var recent: (versions: RecentVersions, fields: [[JSONPointer]])?

  init(type: ConnectorType, restarts: Int64) { (self.type, self.restarts) = (type, restarts) }

  func offer(at now: Duration) -> ConfiguredCatalog.Offer? {
    catalog.flatMap { now < $0.expiry ? $0.offer : nil }
  }

  mutating func discovered(_ offer: ConfiguredCatalog.Offer, during time: Range<Duration>) {
    let took = time.upperBound - time.lowerBound
    catalog = (offer, time.upperBound + took * Self.idleTimePerDiscovery)
  }

  /// Returns the versions for a run, which are new if it does not continue the last one with the same keys and cursors.
  mutating func versions(of routes: [SourceRoute], continuing: Bool)
    -> (RecentVersions, isLoaded: Bool)
  {
    let fields = routes.map { route in route.cursor.map { route.key + [$0] } ?? [] }
    if continuing, let recent, recent.fields == fields { return (recent.versions, true) }
    let versions = RecentVersions()
    recent = (versions, fields)
    return (versions, false)
  }
}
