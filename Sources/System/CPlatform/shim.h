// Provides what Swift cannot express: the CRC32C instruction, 16-byte vector comparisons, calls that glibc declares
// only with _GNU_SOURCE, and headers that Swift's Glibc module omits.
#pragma once
#include <elf.h>
#include <errno.h>
#include <malloc.h>
#include <spawn.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/signalfd.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/vfs.h>

// ---- Memory

// By default, glibc raises its mmap threshold whenever a larger block is freed, and blocks below it are then never
// returned to the system. Setting the threshold fixes it. That also fixes the trim threshold, so both are set.
static inline void millrace_give_back_large_blocks(void) {
  mallopt(M_MMAP_THRESHOLD, 8 << 20);
  mallopt(M_TRIM_THRESHOLD, 16 << 20);
}

// ---- CRC32C

// A bitwise implementation, for processors without the instruction and as a reference for tests.
static inline uint32_t millrace_crc32c_portable(uint32_t crc, const uint8_t *bytes, size_t count) {
  for (size_t i = 0; i < count; i++) {
    crc ^= bytes[i];
    for (int bit = 0; bit < 8; bit++) crc = (crc >> 1) ^ (0x82F63B78u & (0u - (crc & 1u)));
  }
  return crc;
}

#if defined(__x86_64__)
// Uses builtins, because <nmmintrin.h> imports C library modules that conflict with NIO's over _GNU_SOURCE.
typedef long long millrace_v2di __attribute__((vector_size(16)));

static inline uint64_t millrace_word(const uint8_t *bytes) {
  uint64_t word;
  __builtin_memcpy(&word, bytes, 8);
  return word;
}

// The instruction has a latency of 3 cycles and a throughput of one per cycle, so three parts are processed in
// parallel. A carry-less multiplication then shifts each CRC past the bytes that follow its part: `far` is x^(8 * 2 *
// part - 33) and `near` is x^(8 * part - 33), modulo the polynomial and bit-reflected.
#define MILLRACE_CRC32C_BLOCKS(part, far, near)                                                  \
  while (count >= 3 * (part)) {                                                                  \
    uint64_t second = 0, third = 0;                                                              \
    for (size_t i = 0; i < (part); i += 8) {                                                     \
      first = __builtin_ia32_crc32di(first, millrace_word(bytes + i));                           \
      second = __builtin_ia32_crc32di(second, millrace_word(bytes + (part) + i));                \
      third = __builtin_ia32_crc32di(third, millrace_word(bytes + 2 * (part) + i));              \
    }                                                                                            \
    millrace_v2di moved =                                                                        \
        __builtin_ia32_pclmulqdq128((millrace_v2di){first, 0}, (millrace_v2di){far, 0}, 0) ^     \
        __builtin_ia32_pclmulqdq128((millrace_v2di){second, 0}, (millrace_v2di){near, 0}, 0);    \
    first = third ^ __builtin_ia32_crc32di(0, moved[0]);                                         \
    bytes += 3 * (part);                                                                         \
    count -= 3 * (part);                                                                         \
  }

__attribute__((target("sse4.2,pclmul")))
static inline uint32_t millrace_crc32c_hardware(uint32_t crc, const uint8_t *bytes, size_t count) {
  uint64_t first = crc;
  MILLRACE_CRC32C_BLOCKS(1024, 0xa51b6135, 0x170076fa)
  MILLRACE_CRC32C_BLOCKS(128, 0xb9e02b86, 0x0d3b6092)
  for (; count >= 8; bytes += 8, count -= 8)
    first = __builtin_ia32_crc32di(first, millrace_word(bytes));
  crc = (uint32_t)first;
  while (count--) crc = __builtin_ia32_crc32qi(crc, *bytes++);
  return crc;
}
static inline uint32_t millrace_crc32c(uint32_t crc, const void *bytes, size_t count) {
  return __builtin_cpu_supports("sse4.2") && __builtin_cpu_supports("pclmul")
             ? millrace_crc32c_hardware(crc, (const uint8_t *)bytes, count)
             : millrace_crc32c_portable(crc, (const uint8_t *)bytes, count);
}
#elif defined(__aarch64__)
__attribute__((target("crc")))
static inline uint32_t millrace_crc32c(uint32_t crc, const void *start, size_t count) {
  const uint8_t *bytes = (const uint8_t *)start;
  for (; count >= 8; bytes += 8, count -= 8) {
    uint64_t word;
    __builtin_memcpy(&word, bytes, 8);
    crc = __builtin_arm_crc32cd(crc, word);
  }
  while (count--) crc = __builtin_arm_crc32cb(crc, *bytes++);
  return crc;
}
#else
static inline uint32_t millrace_crc32c(uint32_t crc, const void *bytes, size_t count) {
  return millrace_crc32c_portable(crc, (const uint8_t *)bytes, count);
}
#endif

// ---- JSON strings

// Searches MILLRACE_STRING_BLOCK bytes for a quote, a backslash, a control character or a non-ASCII byte. The index of
// the result's lowest set bit, shifted right by MILLRACE_STRING_SHIFT, is the first match. The result is 0 for no
// match.
#if defined(__x86_64__)
#define MILLRACE_STRING_BLOCK 16
#define MILLRACE_STRING_SHIFT 0
static inline uint32_t millrace_string_hits(const void *bytes) {
  typedef char v16 __attribute__((vector_size(16)));
  typedef unsigned char u16 __attribute__((vector_size(16)));
  u16 text;
  __builtin_memcpy(&text, bytes, 16);
  // The mask collects the sign bits, and non-ASCII bytes already have theirs set.
  v16 hits = (v16)text | (v16)(text == '"') | (v16)(text == '\\') | (v16)(text < 0x20);
  return (uint32_t)__builtin_ia32_pmovmskb128(hits);
}
#else
#define MILLRACE_STRING_BLOCK 8
#define MILLRACE_STRING_SHIFT 3
static inline uint64_t millrace_string_hits(const void *bytes) {
  const uint64_t ones = 0x0101010101010101u;
  uint64_t word;
  __builtin_memcpy(&word, bytes, 8);
#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
  word = __builtin_bswap64(word);
#endif
  // A borrow propagates only upwards, so the lowest set bit is always a real match.
  return (((word ^ ones * '"') - ones) | ((word ^ ones * '\\') - ones) | (word - ones * 0x20) | word) &
         ones * 0x80;
}
#endif

// ---- System calls

extern int syncfs(int descriptor);
static inline int millrace_syncfs(int descriptor) { return syncfs(descriptor); }

extern int sync_file_range(int descriptor, long start, long count, unsigned flags);
// Starts writeback of a range of the file. Does nothing if the system does not support it.
static inline int millrace_start_writing(int descriptor, long start, long count) {
  return sync_file_range(descriptor, start, count, 2 /* WRITE */) == 0 || errno == ENOSYS ? 0 : -1;
}
// Waits for the writeback that is in progress for a range of the file.
static inline int millrace_await_written(int descriptor, long start, long count) {
  return sync_file_range(descriptor, start, count, 1 /* WAIT_BEFORE */) == 0 || errno == ENOSYS ? 0 : -1;
}

extern int prctl(int option, ...);
// Names the calling thread. The kernel keeps 15 bytes of the name.
static inline void millrace_name_thread(const char *name) { prctl(15 /* PR_SET_NAME */, name, 0L, 0L, 0L); }

// Swift forbids fork, because it is unsafe with multiple threads. The connector guard has only one thread.
extern int fork(void);
static inline int millrace_fork(void) { return fork(); }
// Makes this process the parent of its orphaned descendants.
static inline int millrace_adopt_orphans(void) { return prctl(36 /* PR_SET_CHILD_SUBREAPER */, 1L, 0L, 0L, 0L); }
// Has the kernel kill the calling process when its parent exits.
static inline int millrace_die_with_parent(void) {
  return prctl(1 /* PR_SET_PDEATHSIG */, 9L /* SIGKILL */, 0L, 0L, 0L);
}

extern int posix_spawn_file_actions_addclosefrom_np(posix_spawn_file_actions_t *actions, int first);
// Closes all descriptors from `first` on in the spawned process.
static inline int millrace_close_from(posix_spawn_file_actions_t *actions, int first) {
  return posix_spawn_file_actions_addclosefrom_np(actions, first);
}

extern void *memrchr(const void *bytes, int byte, size_t count);
extern void *memmem(const void *bytes, size_t count, const void *wanted, size_t wanted_count);
static inline const void *millrace_last_byte(const void *bytes, int byte, size_t count) {
  return memrchr(bytes, byte, count);
}

// Describes the segments of the program or a library. These are the first fields of dl_phdr_info, which <link.h>
// declares only with _GNU_SOURCE.
struct millrace_segments {
  uintptr_t base;
  const char *name;
  const Elf64_Phdr *headers;
  uint16_t count;
};
struct dl_phdr_info;
extern int dl_iterate_phdr(int (*visit)(struct dl_phdr_info *, size_t, void *), void *context);
static inline const struct millrace_segments *millrace_segments_of(struct dl_phdr_info *info) {
  return (const struct millrace_segments *)info;
}

// Returns the file's creation time, or 0 if it is unknown. The unused fields of struct statx are declared as padding.
extern long syscall(long number, ...);
static inline int64_t millrace_creation_nanoseconds(const char *path) {
  struct {
    uint32_t mask;
    uint8_t before[76];
    int64_t seconds;
    uint32_t nanoseconds;
    uint8_t after[164];
  } status = {0};
  const uint32_t wanted = 0x800;  // STATX_BTIME
  if (syscall(SYS_statx, -100 /* AT_FDCWD */, path, 0, wanted, &status) != 0 || !(status.mask & wanted)) return 0;
  return status.seconds * 1000000000 + status.nanoseconds;
}

extern int mallopt(int parameter, int value);
extern int malloc_trim(size_t padding);
// Uses one arena for all threads, so that malloc_trim can release all free memory.
static inline void millrace_use_one_arena(void) { mallopt(-8 /* M_ARENA_MAX */, 1); }
static inline void millrace_trim_heap(void) { malloc_trim(0); }
