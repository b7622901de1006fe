// Tests how a run recovers its position from earlier checkpoints.
import NIOCore
import Testing
import Wire

@testable import IO

struct CheckpointFindingsTests {
  private func note(
    _ commit: UInt64, _ place: String?, part: (UInt64, UInt64, target: UInt64, UInt64)? = nil,
    generation: UInt64 = 0
  ) -> ConnectorJournal.Entry {
    let note = CheckpointNote(
      commit: commit, generation: generation,
      part: part.map {
        CheckpointNote.Part(index: $0.0, count: $0.1, target: ShardID($0.target), sequence: $0.3)
      },
      place: place.map { ByteBuffer(string: $0) })
    return ConnectorJournal.Entry(
      note: CheckpointNote(note.encoded)!, frame: ByteBuffer(), offsets: Offset(0)..<Offset(1),
      timestamp: Timestamp(milliseconds: 0))
  }

  private func place(_ findings: CheckpointFindings, of generation: UInt64 = 0) -> String? {
    findings.place(of: generation).map { String(buffer: $0) }
  }

  @Test func `a checkpoint round-trips through its encoding`() {
    let note = note(7, #"[{"big":18446744073709551616}]"#, part: (1, 2, 71, 5), generation: 3).note
    #expect(CheckpointNote(note.encoded) == note)
    #expect(CheckpointNote(ByteBuffer(string: "rubbish")) == nil)
    #expect(CheckpointNote(ByteBuffer(string: #"{"commit":"1"}"#)) == nil)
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
    let entries = try? ConnectorJournal.Entry.entries(
      in: chunk, from: .zero, generation: generation)
    return entries?.map(\.note.commit)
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
    var findings = CheckpointFindings()
    findings.add(journal: [note(5, nil, part: (0, 3, 71, 20))])
    findings.passOverTrimmed()
    findings.add(journal: [note(5, "5", part: (1, 2, 72, 7))])
    #expect(findings.missing { $0 == ShardID(71) ? 19 : 7 }.isEmpty)
    #expect(place(findings) == "5")
  }

  @Test func `the latest complete commit determines the position`() {
    var findings = CheckpointFindings()
    #expect(place(findings) == nil)
    findings.add(journal: [note(1, "1"), note(4, "4")])
    findings.add(target: note(3, "3"))
    #expect(place(findings) == "4" && findings.isInJournal)
    findings.add(target: note(6, "6"))
    #expect(findings.commit == 6 && place(findings) == "6" && !findings.isInJournal)
  }

  @Test func `a group without its last part is ignored`() {
    var findings = CheckpointFindings()
    findings.add(journal: [
      note(1, "1"), note(2, nil, part: (0, 2, 71, 1)), note(2, "2", part: (1, 2, 72, 1)),
      note(3, nil, part: (0, 3, 71, 2)), note(3, nil, part: (1, 3, 72, 2)),
    ])
    #expect(place(findings) == "2")
    #expect(
      findings.missing { $0 == ShardID(71) ? 1 : nil }.map(\.note.part?.target) == [ShardID(72)])
    // The next run reuses the commit number.
    findings.add(journal: [note(3, "3", part: (0, 1, 71, 2))])
    #expect(place(findings) == "3" && findings.group.count == 1)
  }

  @Test func `a reset discards all earlier positions`() {
    var findings = CheckpointFindings()
    findings.add(journal: [note(4, "4")])
    #expect(place(findings, of: 1) == nil && findings.commit == 4)
    findings.add(journal: [note(5, "5", generation: 1)])
    #expect(place(findings, of: 1) == "5")
  }
}
