// Notes the types at a JSON path that a statement compares with text or with a number.

struct ComparedPath {
  let path: [UInt8]
  /// False if the comparison is with a number.
  let isWithText: Bool
  private var types: FieldScanner.Types = []

  init(path: [UInt8], isWithText: Bool) {
    self.path = path
    self.isWithText = isWithText
  }

  /// Records the type of the JSON text that a lookup found, if the lookup was of this path.
  mutating func observe(_ json: RawBytes, at path: RawBytes) {
    guard let first = json.first, self.path.withUnsafeBytes(path.hasSameBytes) else { return }
    types.formUnion(FieldScanner.type(startingWith: first))
  }

  /// Returns a warning if a value since the previous call could not be compared as intended.
  mutating func takeNote() -> String? {
    guard let problem else { return nil }
    types = []
    return "The path '\(String(decoding: path, as: UTF8.self))' contains \(problem)"
  }

  private var problem: String? {
    if types.contains(.text), !isWithText {
      return "text but is compared with a number. Text is greater than every number. Use "
        + "CAST(... AS REAL) to compare it as a number, or ms() if it is a date."
    }
    if types.contains(.number), isWithText {
      return "numbers but is compared with text, which never equals a number. Remove the quotes, "
        + "or use CAST(... AS TEXT)."
    }
    if types.contains(.boolean), isWithText {
      return "booleans but is compared with text. Write true or false without quotes."
    }
    return types.contains(.container)
      ? "objects or arrays, which never equal text or a number." : nil
  }
}
