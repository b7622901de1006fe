// The per-key queues that keep the records of a key in order.

/// The unsettled records of one key in one cursor, as a list that is linked through `Slot.next`. Held records (in
/// flight, parked, or settled but not yet durable) come before waiting records.
struct KeyQueue {
  var key: UInt64
  /// The serial of the lease that holds the key. The value is meaningful only while `held` is positive.
  var holder: UInt64 = 0
  /// The due time of the backoff timer that is already scheduled for this queue, or 0.
  var timer: Int64 = 0
  /// The first waiting offset.
  var next: UInt64 = 0
  /// The last offset.
  var tail: UInt64 = 0
  var held: UInt32 = 0
  var waiting: UInt32 = 0
  /// The value of `waiting` when this queue was added to the ready queue.
  var queued: UInt32 = 0
  var isQueued = false
}

struct KeyQueues {
  /// Queue number `n` is at index `n - 1`, so that 0 can mean no queue.
  private var keyQueues: [KeyQueue] = []
  private var free: [UInt32] = []
  private var numbers: [UInt64: UInt32] = [:]
  private var lastKey: UInt64 = 0
  private var lastNumber: UInt32 = 0

  subscript(number: UInt32) -> KeyQueue {
    get { keyQueues[Int(number) - 1] }
    _modify { yield &keyQueues[Int(number) - 1] }
  }

  /// Returns false for a number that was assigned before the storage was released.
  func has(_ number: UInt32) -> Bool { Int(number) <= keyQueues.count }

  func number(of key: UInt64) -> UInt32? { numbers[key] }

  /// Returns the number of the key's queue, and creates the queue if necessary.
  mutating func keyQueue(for key: UInt64) -> UInt32 {
    if lastNumber != 0, lastKey == key { return lastNumber }
    let number = numbers[key] ?? make(key)
    lastKey = key
    lastNumber = number
    return number
  }

  private mutating func make(_ key: UInt64) -> UInt32 {
    let number: UInt32
    if let reused = free.popLast() {
      number = reused
      keyQueues[Int(number) - 1] = KeyQueue(key: key)
    } else {
      keyQueues.append(KeyQueue(key: key))
      number = UInt32(keyQueues.count)
    }
    numbers[key] = number
    return number
  }

  /// Removes an empty queue. The storage is released when no queues remain.
  mutating func end(_ number: UInt32) {
    let keyQueue = self[number]
    precondition(
      keyQueue.held == 0 && keyQueue.waiting == 0 && !keyQueue.isQueued,
      "held \(keyQueue.held), waiting \(keyQueue.waiting)")
    numbers[keyQueue.key] = nil
    if lastNumber == number { lastNumber = 0 }
    free.append(number)
    if free.count == keyQueues.count, keyQueues.count > 16 { self = KeyQueues() }
  }
}
