// Verifies that the inputs still have the content that an interrupted run appended.

package struct ResumeCheck {
  package static let restartHint =
    "Use --restart to append everything, which duplicates the records that were already appended."

  package let file: ResumeFile
  package let inputs: [Input]
  package let options: InputOptions

  package init(file: ResumeFile, inputs: [Input], options: InputOptions) {
    self.file = file
    self.inputs = inputs
    self.options = options
  }

  package static func changed(_ name: String) -> CommandError {
    CommandError("cannot resume: \(name) has changed since the interrupted run", hint: restartHint)
  }

  /// Reads all text that the run appended or may have appended. The text after it is allowed to differ, so that an
  /// invalid line can be fixed.
  package func verify(_ state: ResumeFile.State) throws(CommandError) {
    let positions = [state.start] + state.batchEnds
    let last = positions[positions.count - 1]
    for (index, input) in inputs.enumerated().prefix(last.input + 1) {
      let text = try InputText(input, options, Warnings(isSilent: true))
      for position in positions where position.input == index {
        try advance(text, to: position.offset)
        guard text.offset == position.offset, text.checksum == position.checksum else {
          throw Self.changed(text.name)
        }
      }
      guard index < last.input else { break }
      try advance(text, to: .max)
      let end = FilePosition(input: index, offset: text.offset, checksum: text.checksum)
      guard file.matchesEnd(end) else { throw Self.changed(text.name) }
    }
  }

  /// Stops early at the end of the input.
  private func advance(_ text: InputText, to offset: Int) throws(CommandError) {
    while text.offset < offset, !(text.isEmpty && text.isEnded) {
      if let signal = Interruption.signal { throw .interrupted(by: signal) }
      if text.isEmpty { _ = try text.fill() }
      text.consume(min(text.window.count, offset - text.offset), lines: 0)
    }
  }
}
