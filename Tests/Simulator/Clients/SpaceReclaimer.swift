// A client that trims a shard and deletes a stream on a full disk, and checks that space is freed.
import Engine
import Wire

final class SpaceReclaimer: Client {
  static let invariant = "space can be freed on a full disk"

  private enum Phase {
    case trimming
    case deleting
    case done
  }
  private var phase = Phase.trimming
  private let medium: SimFileSystem

  init(_ name: String, _ simulation: Simulation, seed: UInt64, medium: SimFileSystem) {
    self.medium = medium
    super.init(name, simulation, seed: seed)
  }

  override var isSettled: Bool { phase == .done }
  override var waitsFor: String { phase == .trimming ? "a trim" : "a deleted stream's space" }

  override func start() { trim(attemptsLeft: 3) }

  /// A trim may be rejected together with appends that were queued before the server noticed the full disk.
  private func trim(attemptsLeft: Int) {
    guard let shard = simulation.pickShard(&random), let handle = handle(of: shard),
      handle.earliest < handle.tail
    else { return delete() }
    let before = handle.earliest + 1
    shard.trimRequested = max(shard.trimRequested, before)
    let trimmedBefore = shard.trimDone
    note("trims \(shard.label) before \(before)")
    process!.engine.trim(
      handle, before: before, on: executor,
      reply: reply { (result: Result<Offset, AppendError>) in
        switch result {
        case .success(let earliest):
          self.model.checkEarliest(earliest, of: shard, since: trimmedBefore)
          self.delete()
        case .failure(.gone): self.delete()
        case .failure where attemptsLeft > 1:
          self.later(.milliseconds(10)) { self.trim(attemptsLeft: attemptsLeft - 1) }
        case .failure(let error): self.violate(Self.invariant, "trim \(shard.label): \(error)")
        }
      })
  }

  private func delete() {
    phase = .deleting
    guard let stream = simulation.streamAdmin.streams.first else { return phase = .done }
    simulation.streamAdmin.streamToDelete = stream
    awaitSpace(of: stream)
  }

  private func awaitSpace(of stream: StreamModel) {
    let isDeleted = process?.engine.stream(named: stream.name)?.incarnation != stream.incarnation
    if isDeleted,
      !stream.shards.contains(where: { medium.isDirectory(SegmentFiles.directory($0.id)) })
    {
      return phase = .done
    }
    later(.milliseconds(2)) { self.awaitSpace(of: stream) }
  }
}
