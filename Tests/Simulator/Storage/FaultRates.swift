// The rates of storage faults, and the injector that applies them.
import Wire

/// Fault rates. A value of n means one in n operations, and 0 means never.
struct FaultRates {
  var writeFaults = 0
  var syncFaults = 0
  var readFaults = 0
  /// Failures to open, create, rename or remove a file or directory.
  var nameFaults = 0
  /// Checkpoint commits that fail or have an unknown outcome.
  var checkpointFaults = 0
  /// Catalog operations that fail or have an unknown outcome.
  var metaFaults = 0
  /// Evictions of the pages that a failed sync lost.
  var pageDrops = 0
  /// Limits faults to paths that contain this text. An empty string matches all paths.
  var only = ""
  /// The size of the disk in bytes, or nil for no limit.
  var capacity: Int?
  /// Another program has taken all free space, and the databases need space as well. See `DiskState.writeDatabase`.
  var isFilled = false

  static let fair = FaultRates()

  var isFair: Bool {
    capacity == nil && writeFaults + syncFaults + readFaults + nameFaults == 0
      && checkpointFaults + metaFaults == 0
  }

  /// Draws a random combination of faults.
  static func draw(_ random: inout Random, usedBytes: Int) -> FaultRates {
    var faultRates = FaultRates(pageDrops: [0, 3][random.below(2)])
    faultRates.only = ["", "", "lanes", "shards", ".idx"][random.below(5)]
    switch random.below(7) {
    case 0: faultRates.writeFaults = 2 + random.below(30)
    case 1: faultRates.syncFaults = 2 + random.below(30)
    case 2: faultRates.nameFaults = 2 + random.below(20)
    case 3: faultRates.checkpointFaults = 1 + random.below(4)
    case 4: faultRates.metaFaults = 1 + random.below(4)
    case 5: faultRates.capacity = usedBytes + random.below(48) * 1024
    default:
      faultRates.writeFaults = 20 + random.below(30)
      faultRates.syncFaults = 10 + random.below(20)
      faultRates.readFaults = 20 + random.below(50)
      faultRates.nameFaults = 20 + random.below(20)
      faultRates.checkpointFaults = 4 + random.below(4)
      faultRates.metaFaults = 4 + random.below(8)
    }
    return faultRates
  }
}

/// Injects faults into the disk, checkpoints and catalog of one simulation, across restarts.
final class FaultInjector {
  private(set) var faultRates = FaultRates.fair
  /// The number of faults injected so far.
  var faultCount = 0
  /// While set, `change` does nothing.
  private var isHeld = false
  private var random: Random

  init(seed: UInt64) { random = Random(seed: seed ^ 0x7765_6174) }

  func change(_ faultRates: FaultRates, _ world: World) {
    if isHeld || faultRates.isFair && self.faultRates.isFair { return }
    self.faultRates = faultRates
    // Low space counts as a fault, because the store rejects writes before the disk is actually full.
    if faultRates.capacity != nil { faultCount += 1 }
    world.note(faultRates.isFair ? "faults stop" : "\(faultRates)")
  }

  /// Sets the fault rates and pins them until the next call. Passing nil disables faults and unpins the rates.
  func hold(_ faultRates: FaultRates?, _ world: World) {
    isHeld = false
    change(faultRates ?? .fair, world)
    isHeld = faultRates != nil
  }

  func occurs(_ oneIn: Int, path: String = "") -> Bool {
    guard oneIn > 0, faultRates.only.isEmpty || path.isEmpty || path.contains(faultRates.only),
      random.oneIn(oneIn)
    else { return false }
    faultCount += 1
    return true
  }

  func below(_ bound: Int) -> Int { random.below(bound) }
}
