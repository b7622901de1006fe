// Derives both the encoding and the decoding of a struct from one list of its fields.
import NIOCore

/// Encoding copies the struct, so the types of matches and output records implement `MessageField` directly.
package protocol MessageStruct: MessageField {
  /// The value whose fields decoding overwrites.
  static var blank: Self { get }
  /// Passes each field to `code`, in the order in which the message has them.
  mutating func codeFields(with code: inout FieldCoder)
}

extension MessageStruct {
  package func write(to body: inout ByteBuffer) {
    var copy = self
    _ = FieldCoder.run(on: &body, isDecoding: false) { copy.codeFields(with: &$0) }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    var value = Self.blank
    let isValid = FieldCoder.run(on: &body, isDecoding: true) { value.codeFields(with: &$0) }
    guard isValid else { throw .malformed }
    self = value
  }
}

/// Either appends fields to a message's body or overwrites them from it.
package struct FieldCoder {
  private let isDecoding: Bool
  private var body = ByteBuffer()
  private var isValid = true

  private init(isDecoding: Bool) { self.isDecoding = isDecoding }

  /// Returns false if a field was malformed.
  @inline(never)
  fileprivate static func run(
    on body: inout ByteBuffer, isDecoding: Bool, _ fields: (inout FieldCoder) -> Void
  ) -> Bool {
    var coder = FieldCoder(isDecoding: isDecoding)
    // A second reference to the buffer would make the first write copy it.
    swap(&coder.body, &body)
    fields(&coder)
    swap(&coder.body, &body)
    return coder.isValid
  }

  /// Not inlining this method compiles it once for each type instead of once for each field.
  @inline(never)
  package mutating func callAsFunction<Field: MessageField>(_ field: inout Field) {
    guard isDecoding else { return field.write(to: &body) }
    guard isValid else { return }
    do { field = try Field(from: &body) } catch { isValid = false }
  }

  /// Codes the bytes as one block instead of one by one.
  package mutating func callAsFunction(bytes: inout [UInt8]?) {
    var buffer = bytes.map { ByteBuffer(bytes: $0) }
    self(&buffer)
    if isDecoding { bytes = buffer.map { Array(buffer: $0) } }
  }

  /// Codes a number that can be outside the range which `Int` fields allow.
  package mutating func callAsFunction(unbounded number: inout Int?) {
    var wide = number.map { Int64($0) }
    self(&wide)
    number = wide.map { Int($0) }
  }

  /// Makes decoding fail unless `condition` holds.
  package mutating func require(_ condition: Bool) { isValid = isValid && condition }
}
