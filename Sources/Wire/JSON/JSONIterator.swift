// Locates values in validated JSON without building a tree.
import CPlatform

extension JSONScanner {
  /// Returns the byte range of the value at `pointer` in validated JSON, or nil if there is none. If a name is
  /// repeated, the last member applies, as in JavaScript and jansson. For example, `/b/1` in `{"a":1,"b":[2,3]}` is
  /// 14..<15.
  public static func locate(
    _ pointer: JSONPointer, in value: UnsafeRawBufferPointer
  ) -> Range<Int>? {
    let text = value.drop { $0 <= 0x20 }
    guard let last = text.lastIndex(where: { $0 > 0x20 }) else { return nil }
    var current = UnsafeRawBufferPointer(rebasing: text[...last])
    for token in pointer.tokens {
      guard let members = JSONMembers(current),
        let found = members.isObject
          ? member(token, of: members, in: current) : element(token, of: members)
      else { return nil }
      current = found
    }
    return value.position(of: current)
  }

  private static func member(
    _ name: String, of members: JSONMembers, in object: UnsafeRawBufferPointer
  )
    -> UnsafeRawBufferPointer?
  {
    var (members, name) = (members, name)
    return name.withUTF8 { name in
      var found: UnsafeRawBufferPointer?
      while let member = members.next() {
        // An escape sequence is longer than the text that it stands for.
        guard member.rawName.count >= name.count,
          member.withName({ $0.count == name.count && $0.elementsEqual(name) })
        else { continue }
        // Searching only after the first match keeps the time linear.
        if found == nil, !mayRepeat(member.rawName, in: object) { return member.value }
        found = member.value
      }
      return found
    }
  }

  private static func element(_ token: String, of elements: JSONMembers) -> UnsafeRawBufferPointer?
  {
    guard let index = JSONPointer.index(token) else { return nil }
    var elements = elements
    for _ in 0..<index where elements.next() == nil { return nil }
    return elements.next()?.value
  }

  /// Whether `name`, which points into `object`, could occur there again in any spelling. Searching the bytes is faster
  /// than iterating over the remaining members.
  private static func mayRepeat(_ name: UnsafeRawBufferPointer, in object: UnsafeRawBufferPointer)
    -> Bool
  {
    guard let quote = name.baseAddress.map({ $0 - 1 }) else { return false }
    let (quotedCount, count) = (
      name.count + 2, object.count - object.position(of: name).lowerBound + 1
    )
    return millrace_last_byte(quote, CInt(UInt8(ascii: "\\")), count) != nil
      || memmem(quote + quotedCount, count - quotedCount, quote, quotedCount) != nil
  }

  /// Calls `body` with the name and the value's byte range of each member, including duplicates, until `body` returns
  /// false.
  /// - Returns: False if the validated JSON in `object` is not an object.
  @discardableResult
  public static func forEachMember<E>(
    in object: UnsafeRawBufferPointer, _ body: (String, Range<Int>) throws(E) -> Bool
  ) throws(E) -> Bool {
    guard var members = JSONMembers(object: object) else { return false }
    // A value that reaches the end of the text is truncated, because the closing brace is missing.
    while let member = members.next(), case let range = object.position(of: member.value),
      range.upperBound < object.count,
      try body(member.withName { String(decoding: $0, as: UTF8.self) }, range)
    {}
    return true
  }

  /// Calls `body` with the byte range of each element, until `body` returns false.
  /// - Returns: False if the validated JSON in `array` is not an array.
  @discardableResult
  public static func forEachElement<E>(
    in array: UnsafeRawBufferPointer, _ body: (Range<Int>) throws(E) -> Bool
  ) throws(E) -> Bool {
    guard var elements = JSONMembers(array), !elements.isObject else { return false }
    while let element = elements.next(), case let range = array.position(of: element.value),
      range.upperBound < array.count, try body(range)
    {}
    return true
  }
}

extension UnsafeRawBufferPointer {
  /// Returns the byte range of `part`, which must point into this buffer.
  fileprivate func position(of part: UnsafeRawBufferPointer) -> Range<Int> {
    let start = Int(bitPattern: part.baseAddress) - Int(bitPattern: baseAddress)
    assert(start >= 0 && start + part.count <= count, "the part is outside the buffer")
    return start..<(start + part.count)
  }
}
