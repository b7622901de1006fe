// Lets a reader keep frames for later, and detect that an erasure has outdated them.
import EngineCore
import Wire

extension Shard {
  /// Returns the `erasureGeneration` for which `chunk` is valid. The chunk must have just arrived from the Engine.
  /// It is masked again, because another thread may have installed an erasure since the Engine masked it.
  func stamp(_ chunk: inout FrameChunk) -> UInt64 {
    let generation = erasureGeneration
    if let masked = erasureMask?.apply(to: chunk) { chunk = masked }
    return generation
  }

  func stamp(_ outcome: inout ReadOutcome) -> UInt64 {
    guard case .frames(var chunk) = outcome else { return erasureGeneration }
    defer { outcome = .frames(chunk) }
    return stamp(&chunk)
  }
}
