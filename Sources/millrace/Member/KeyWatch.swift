// Reloads a running member's key file when it changes, and warns if the change disconnects any member.
import Logging
import Membership

/// Confined to the member's event loop.
final class KeyWatch {
  private let file: KeyFile
  private let logger: Logger
  /// Initially nil, so that the first check notices any change since the file was read at startup.
  private var mark: KeyFile.Mark?

  init(_ file: KeyFile, logger: Logger) {
    self.file = file
    self.logger = logger
  }

  /// Call once a second.
  /// - Returns: The new keys if they have changed.
  @discardableResult
  func poll(_ driver: MemberDriver) -> Keyring? {
    guard let mark = file.mark, mark != self.mark else { return nil }
    return read(driver)
  }

  @discardableResult
  func read(_ driver: MemberDriver) -> Keyring? {
    mark = file.mark
    do throws(KeyFileFault) {
      let keyring = try file.read()
      let own = driver.setup.id
      let old = driver.core.member(own)?.profile.keys ?? []
      guard keyring.ids != old else { return nil }
      logger.notice("reloaded the keys", metadata: ["keys": "\(keyring.ids.map(\.description))"])
      let check = KeyCheck(driver.core.members.filter { $0.status.isPresent && $0.id != own })
      for problem in check.problems(from: old, to: keyring.ids) { logger.warning("\(problem)") }
      driver.perform(.setKeyring(keyring))
      return keyring
    } catch {
      logger.error(
        "cannot load the key file; keeping the current keys",
        metadata: ["file": "\(file.path)", "reason": "\(error)"])
      return nil
    }
  }
}
