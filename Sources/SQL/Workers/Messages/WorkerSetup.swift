// The settings that the server sends to a new worker.
import NIOCore
import Wire

/// The first message to a worker.
package struct WorkerSetup: Sendable {
  package var memoryBytesMax: Int
  /// The memory and time limits as errors state them, with the names of their settings.
  package var memoryLimitText: String
  package var timeLimitText: String
  /// The only directory in which the worker may create files. Nil if it may create none.
  package var directory: String?
  package var temporaryBytesMax = 0
  /// The free disk space below which the server rejects appends.
  package var reservedDiskBytes = 0
  package var isLowPriority = false
  package var usesLandlock = true
  /// Set for the workers of continuous queries and views, which keep state files in `directory`.
  package var continuous: ContinuousLimits?
  /// Passes on the server's setting, because a worker does not inherit the environment.
  package var checksInvariants = Invariants.isEnabled

  package init(
    memoryBytesMax: Int, memoryLimitText: String, timeLimitText: String, directory: String? = nil,
    temporaryBytesMax: Int = 0, reservedDiskBytes: Int = 0, isLowPriority: Bool = false,
    usesLandlock: Bool = true,
    continuous: ContinuousLimits? = nil
  ) {
    self.memoryBytesMax = memoryBytesMax
    self.memoryLimitText = memoryLimitText
    self.timeLimitText = timeLimitText
    self.directory = directory
    self.temporaryBytesMax = temporaryBytesMax
    self.reservedDiskBytes = reservedDiskBytes
    self.isLowPriority = isLowPriority
    self.usesLandlock = usesLandlock
    self.continuous = continuous
  }
}

package struct ContinuousLimits: Sendable {
  package var stateBytesMax: Int
  package var recordBytesMax: Int
  /// The CPU time of one call.
  package var timeLimit: Duration

  package init(stateBytesMax: Int, recordBytesMax: Int, timeLimit: Duration) {
    self.stateBytesMax = stateBytesMax
    self.recordBytesMax = recordBytesMax
    self.timeLimit = timeLimit
  }
}

extension ContinuousLimits: MessageStruct {
  package static var blank: Self { Self(stateBytesMax: 0, recordBytesMax: 0, timeLimit: .zero) }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&stateBytesMax)
    code(&recordBytesMax)
    code(&timeLimit)
  }
}

extension WorkerSetup: MessageStruct {
  package static var blank: Self { Self(memoryBytesMax: 0, memoryLimitText: "", timeLimitText: "") }

  package mutating func codeFields(with code: inout FieldCoder) {
    code(&memoryBytesMax)
    code(&memoryLimitText)
    code(&timeLimitText)
    code(&directory)
    code(&temporaryBytesMax)
    code(&reservedDiskBytes)
    code(&isLowPriority)
    code(&usesLandlock)
    code(&continuous)
    code(&checksInvariants)
  }
}
