// Encodes and decodes the requests and results of state erasures.
import NIOCore
import SQLErasure
import Wire

extension ErasedKey: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(Int64(bitPattern: hash))
    body.put(ByteBuffer(bytes: salt))
    body.put(ByteBuffer(bytes: digest))
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let hash = UInt64(bitPattern: try body.take(Int64.self))
    let salt = try body.take(ByteBuffer.self)
    let digest = try body.take(ByteBuffer.self)
    self.init(hash: hash, salt: Array(buffer: salt), digest: Array(buffer: digest))
  }
}

extension StateErasureRequest: MessageStruct {
  package static var blank: Self { Self(keys: [], inputs: nil, ends: []) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&keys)
    code(&inputs)
    code(&ends)
  }
}

extension StateSearchProgress: MessageField {}

extension RetractionResult: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&step)
    code(&removals)
    code(&neededLaterRecords)
    code.require(removals.upperBound <= step.output.count)
  }
}

extension RowKeyLayout: MessageStruct {
  package static var blank: Self { .recordKey }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&isEncoded)
    code(&positions)
  }
}

extension InputTrace: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&gap)
    code(&keepsKey)
    code(&rowKey)
    code(&replacesHistory)
  }
}

extension StatementTrace: MessageStruct {
  package static var blank: Self { Self() }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&inputs)
    code(&isStateless)
    code(&recomputesRows)
  }
}
