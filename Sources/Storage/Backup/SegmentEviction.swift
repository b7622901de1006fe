// Connects the tier to the embedded store, whose modules do not depend on each other.
import StorageEmbedded
import StorageTiering

extension EmbeddedStore: SegmentedStore {}
