// A preloaded library that holds gzip compression at a known point, for test_compression.py.
//
// `deflate` creates the file HELD_DEFLATE_FILE and waits until the test deletes it. Only the first call waits.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <unistd.h>

static atomic_flag has_waited = ATOMIC_FLAG_INIT;

int deflate(void *stream, int flush) {
  const char *file = getenv("HELD_DEFLATE_FILE");
  if (file && !atomic_flag_test_and_set(&has_waited)) {
    close(creat(file, 0600));
    while (access(file, F_OK) == 0) usleep(1000);
  }
  return ((int (*)(void *, int))dlsym(RTLD_NEXT, "deflate"))(stream, flush);
}
