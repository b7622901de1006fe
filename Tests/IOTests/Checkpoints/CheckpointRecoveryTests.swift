// Tests how a run recovers its position from earlier checkpoints.
import NIOCore
import Testing
import Wire

@testable import IO
@testable import RunJournals

struct CheckpointRecoveryTests {
  private func checkpoint(
    _ commit: UInt64, _ position: String?, part: (UInt64, UInt64, target: UInt64, UInt64)? = nil,
    generation: UInt64 = 0
  ) -> RunJournal.Entry {
    let checkpoint = RunCheckpoint(
      commit: commit, generation: generation,
      part: part.map {
        RunCheckpoint.Part(
          index: $0.0, count: $0.1, target: ShardID($0.target), sequence: $0.3)
      },
      position: position.map { ByteBuffer(string: $0) })
    return RunJournal.Entry(
      checkpoint: RunCheckpoint(checkpoint.encoded)!, frame: ByteBuffer(),
      offsets: Offset(0)..<Offset(1),
      timestamp: Timestamp(milliseconds: 0))
  }

  private func position(_ recovery: CheckpointRecovery, of generation: UInt64 = 0) -> String? {
    recovery.position(of: generation).map { String(buffer: $0) }
  }

  @Test func `a checkpoint round-trips through its encoding`() {
    let checkpoint = checkpoint(
      7, #"[{"big":18446744073709551616}]"#, part: (1, 2, 71, 5), generation: 3
    ).checkpoint
    #expect(RunCheckpoint(checkpoint.encoded) == checkpoint)
    #expect(RunCheckpoint(ByteBuffer(string: "rubbish")) == nil)
    #expect(RunCheckpoint(ByteBuffer(string: #"{"commit":"1"}"#)) == nil)
  }

  /// The journal is trimmed as `SourceWriter` trims it, and a crash can follow every step.
  @Test(arguments: UInt64(0)..<20) func `patched positions are recovered`(seed: UInt64) throws {
    var random = Random(seed: seed)
    var (base, journal, target) = (PositionBase(), [RunJournal.Entry](), RunJournal.Entry?.none)
    var (digits, patches) = ([UInt8](repeating: 49, count: 6000), 0)
    for commit in UInt64(1)...200 {
      let start = random.below(8) == 0 ? random.below(digits.count) : 100
      let end = min(digits.count, start + random.below(random.below(20) == 0 ? 5000 : 5))
      digits[start..<end] =
        (0..<max(1, end - start + random.below(3) - 1)).map { _ in
          UInt8(49 + random.below(9))
        }[...]
      let text = "\"\(String(decoding: digits, as: UTF8.self))\""
      let kind = random.below(4)
      var entry = checkpoint(commit, text, part: kind == 0 ? (0, 1, 7, commit) : nil)
      if kind == 0 { base.beginGroup(bytes: random.below(12 << 20) + 1) }
      if kind == 1 {
        base.beginCheckpoint(&entry.checkpoint)
      } else {
        base.shorten(&entry.checkpoint)
      }
      entry.checkpoint = try #require(RunCheckpoint(entry.checkpoint.encoded))
      if entry.checkpoint.patch != nil { patches += 1 }
      if kind <= 1, base.isEmpty { journal = [] }
      if kind == 1, base.isEmpty { base.adopt(entry.checkpoint.position) }
      if kind <= 1 { journal.append(entry) } else { target = entry }
      var recovery = CheckpointRecovery()
      recovery.add(journal: journal)
      if let target { recovery.add(target: target) }
      #expect(position(recovery) == text && recovery.corruption(in: 0) == nil)
      guard entry.checkpoint.patch != nil else { continue }
      recovery = CheckpointRecovery()
      recovery.add(journal: [checkpoint(0, "[]"), entry])
      #expect(recovery.corruption(in: 0) != nil && recovery.corruption(in: 1) == nil)
    }
    #expect(patches > 20)
  }

  /// Builds consecutive frames, one for each annex.
  private func chunk(_ annexes: String...) -> FrameChunk {
    let extras = FrameExtras(
      producer: ProducerStamp(id: "_connector.1", epoch: 1, sequence: 0),
      digest: BodyDigest(high: 0, low: 0))
    return FrameChunk(
      annexes.indices.map { index in
        var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
        Array("null".utf8).withUnsafeBytes { builder.appendPlain($0) }
        return builder.finish(
          sequence: UInt64(index) + 1, annex: ByteBuffer(string: annexes[index])
        ).seal(
          shard: ShardID(9), baseOffset: Offset(UInt64(index)), epoch: Epoch(1),
          timestamp: Timestamp(milliseconds: 0))
      })
  }

  /// Returns the commits that a run of `generation` finds, or nil if it cannot start.
  private func commits(_ generation: UInt64, _ chunk: FrameChunk) -> [UInt64]? {
    let entries = try? RunJournal.Entry.entries(
      in: chunk, from: .zero, generation: generation)
    return entries?.map(\.checkpoint.commit)
  }

  @Test func `an unreadable checkpoint is corruption unless a later one supersedes it`() {
    let good = #"{"commit":"1","generation":"4","place":1}"#
    let later = #"{"commit":"3","generation":"4","place":3}"#
    let part =
      #"{"commit":"3","generation":"4","part":"0","of":"2","target":"71","sequence":"5"}"#
    let nested = String(repeating: "[", count: 512) + String(repeating: "]", count: 512)
    let deep = #"{"commit":"2","generation":"4","place":"# + nested + "}"
    #expect(commits(4, chunk(good, deep)) == nil)
    #expect(commits(4, chunk(good, deep, part)) == nil)
    #expect(commits(4, chunk(good, deep, later)) == [1, 3])
    #expect(commits(5, chunk(good, deep)) == [1], "a reset forgets it")
    #expect(commits(0, chunk("rubbish")) == nil)
    #expect(commits(1, chunk("rubbish")) == [])
  }

  @Test func `an incomplete group is not completed by parts after a trimmed gap`() {
    var recovery = CheckpointRecovery()
    recovery.add(journal: [checkpoint(5, nil, part: (0, 3, 71, 20))])
    recovery.skipTrimmed()
    recovery.add(journal: [checkpoint(5, "5", part: (1, 2, 72, 7))])
    #expect(recovery.missing { $0 == ShardID(71) ? 19 : 7 }.isEmpty)
    #expect(position(recovery) == "5")
  }

  @Test func `the latest complete commit determines the position`() {
    var recovery = CheckpointRecovery()
    #expect(position(recovery) == nil)
    recovery.add(journal: [checkpoint(1, "1"), checkpoint(4, "4")])
    recovery.add(target: checkpoint(3, "3"))
    #expect(position(recovery) == "4" && recovery.isInJournal)
    recovery.add(target: checkpoint(6, "6"))
    #expect(recovery.commit == 6 && position(recovery) == "6" && !recovery.isInJournal)
  }

  @Test func `a group without its last part is ignored`() {
    var recovery = CheckpointRecovery()
    recovery.add(journal: [
      checkpoint(1, "1"), checkpoint(2, nil, part: (0, 2, 71, 1)),
      checkpoint(2, "2", part: (1, 2, 72, 1)),
      checkpoint(3, nil, part: (0, 3, 71, 2)), checkpoint(3, nil, part: (1, 3, 72, 2)),
    ])
    #expect(position(recovery) == "2")
    #expect(
      recovery.missing { $0 == ShardID(71) ? 1 : nil }.map(\.checkpoint.part?.target) == [
        ShardID(72)
      ])
    // The next run reuses the commit number.
    recovery.add(journal: [checkpoint(3, "3", part: (0, 1, 71, 2))])
    #expect(position(recovery) == "3" && recovery.group.count == 1)
  }

  @Test func `a reset discards all earlier positions`() {
    var recovery = CheckpointRecovery()
    recovery.add(journal: [checkpoint(4, "4")])
    #expect(position(recovery, of: 1) == nil && recovery.commit == 4)
    recovery.add(journal: [checkpoint(5, "5", generation: 1)])
    #expect(position(recovery, of: 1) == "5")
  }
}
