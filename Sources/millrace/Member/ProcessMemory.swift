// Reduces the resident memory of a mostly idle process.
import CPlatform
import Glibc

struct ProcessMemory {
  /// How long to wait after startup or a membership change before releasing the pages that it used.
  static let quietSeconds = 5

  /// On a page fault, the kernel also maps the surrounding 64 KiB (fault-around), which quadruples a member's resident
  /// size. Fault-around stays within one mapping, so large mappings are split into chunks of this size.
  private static let chunkBytes = 16 << 10
  private static let largeBytes = 1 << 20

  private var areSplit = false

  /// Uses one malloc arena for all threads. A member has only one thread, plus an occasional one for DNS or a sync.
  static func useOneArena() { millrace_use_one_arena() }

  /// Releases free heap pages, and the clean file-backed pages that were needed only once, such as relocation tables,
  /// symbols and argument parsing. Pages that are needed again are faulted back in. The kernel would reclaim them only
  /// under memory pressure, and until then an idle member would appear three times as large.
  mutating func releasePages() {
    // Work inside the callback, where no library can be unloaded.
    _ = dl_iterate_phdr(
      { info, _, areSplit in
        guard let info, let areSplit else { return 0 }
        let module = millrace_segments_of(info).pointee
        // The vDSO is not backed by a file.
        if let name = module.name, strncmp(name, "linux-vdso", 10) == 0 { return 0 }
        for index in 0..<Int(module.count) {
          guard let pages = CleanPages(module.headers[index], base: module.base) else { continue }
          pages.releasePages(areSplit: areSplit.load(as: Bool.self))
        }
        return 0
      }, &areSplit)
    areSplit = true
    millrace_trim_heap()
  }

  /// The complete pages of a read-only segment. Code has no relocations, so these pages are never modified and can be
  /// dropped safely. RELRO data is in writable segments and is therefore not affected.
  private struct CleanPages {
    let start: UnsafeMutableRawPointer
    let count: Int

    init?(_ segment: Elf64_Phdr, base: UInt) {
      guard segment.p_type == PT_LOAD, segment.p_flags & UInt32(PF_W) == 0 else { return nil }
      let pageBytes = UInt(sysconf(CInt(_SC_PAGESIZE)))
      let first = (base + UInt(segment.p_vaddr) + pageBytes - 1) & ~(pageBytes - 1)
      let end = (base + UInt(segment.p_vaddr) + UInt(segment.p_filesz)) & ~(pageBytes - 1)
      guard first < end, let start = UnsafeMutableRawPointer(bitPattern: first) else { return nil }
      self.start = start
      count = Int(end - first)
    }

    func releasePages(areSplit: Bool) {
      if !areSplit, count >= largeBytes {
        // The kernel splits a mapping where flags differ. MADV_DONTDUMP is harmless here, because core dumps exclude
        // file mappings anyway.
        for place in stride(from: 0, to: count - chunkBytes, by: 2 * chunkBytes) {
          _ = madvise(start + place, chunkBytes, CInt(MADV_DONTDUMP))
        }
      }
      _ = madvise(start, count, CInt(MADV_DONTNEED))
    }
  }
}

extension ProcessMemory {
  /// Makes malloc return large freed blocks to the system. Call this once, before any thread starts.
  static func releaseLargeBlocks() { millrace_give_back_large_blocks() }

  static func trimHeaps() { millrace_trim_heap() }

  /// `trimHeaps` skips the free end of a thread's heap. That is released when the thread frees a large block, but only
  /// above the trim threshold.
  @_optimize(none)  // The optimizer would remove the allocation.
  static func trimEndOfOwnHeap() {
    let bytes = 128 << 10
    _ = mallopt(M_TRIM_THRESHOLD, CInt(bytes))
    free(malloc(bytes))
    millrace_give_back_large_blocks()
  }
}
