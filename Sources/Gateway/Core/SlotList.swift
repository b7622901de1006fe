// An ordered list whose members can be added and removed during an iteration.

package protocol SlotListMember: AnyObject {
  /// The member's index in its list. Only the list may set it.
  var listSlot: Int { get set }
}

/// Removal takes constant time and leaves a hole, so an iteration in progress neither skips nor repeats a member.
/// `compact` removes the holes between iterations.
package struct SlotList<Member: SlotListMember> {
  private var slots: ContiguousArray<Member?> = []
  package private(set) var count = 0
  package init() {}

  package var isEmpty: Bool { count == 0 }
  /// One past the last slot in use. New members get this slot or a later one.
  package var end: Int { slots.count }

  package mutating func add(_ member: Member) {
    member.listSlot = slots.count
    slots.append(member)
    count += 1
  }

  package mutating func remove(_ member: Member) {
    precondition(slots[member.listSlot] === member, "a member leaves the roster it is in")
    slots[member.listSlot] = nil
    count -= 1
  }

  /// The member at `slot`, or nil for a hole or a slot past the end.
  @inline(__always)
  package subscript(slot: Int) -> Member? { slot < slots.count ? slots[slot] : nil }

  /// Removes the holes once they outnumber the members. This changes slots, so never call it during an iteration.
  package mutating func compact() {
    guard slots.count > 2 * count + 8 || (count == 0 && !slots.isEmpty) else { return }
    slots.removeAll { $0 == nil }
    for slot in slots.indices { slots[slot]!.listSlot = slot }
  }
}
