// An ordered list whose members can be added and removed during an iteration.

protocol SlotListMember: AnyObject {
  /// The member's index in its list. Only the list may set it.
  var listSlot: Int { get set }
}

/// Removal takes constant time and leaves a hole, so an iteration in progress neither skips nor repeats a member.
/// `compact` removes the holes between iterations.
struct SlotList<Member: SlotListMember> {
  private var slots: ContiguousArray<Member?> = []
  private(set) var count = 0

  var isEmpty: Bool { count == 0 }
  /// One past the last slot in use. New members get this slot or a later one.
  var end: Int { slots.count }

  mutating func add(_ member: Member) {
    member.listSlot = slots.count
    slots.append(member)
    count += 1
  }

  mutating func remove(_ member: Member) {
    precondition(slots[member.listSlot] === member, "a member leaves the roster it is in")
    slots[member.listSlot] = nil
    count -= 1
  }

  /// The member at `slot`, or nil for a hole or a slot past the end.
  @inline(__always)
  subscript(slot: Int) -> Member? { slot < slots.count ? slots[slot] : nil }

  /// Removes the holes once they outnumber the members. This changes slots, so never call it during an iteration.
  mutating func compact() {
    guard slots.count > 2 * count + 8 || (count == 0 && !slots.isEmpty) else { return }
    slots.removeAll { $0 == nil }
    for slot in slots.indices { slots[slot]!.listSlot = slot }
  }
}
