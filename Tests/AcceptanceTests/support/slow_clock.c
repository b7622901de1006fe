// A wall clock that is late, for test_member_restart.py and stored.py: preloaded, it takes SLOW_CLOCK_SECONDS off what
// glibc says of CLOCK_REALTIME. Monotonic clocks are right. (Debian's libfaketime changes the environment before main,
// by which Swift then no longer finds its arguments.)
#define _GNU_SOURCE
#include <pthread.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static long late;

__attribute__((constructor)) static void read_lateness(void) {
  const char *seconds = getenv("SLOW_CLOCK_SECONDS");
  if (seconds) late = atol(seconds);
}

int clock_gettime(clockid_t clock, struct timespec *at) {
  int result = (int)syscall(SYS_clock_gettime, clock, at);
  if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) at->tv_sec -= late;
  return result;
}

int gettimeofday(struct timeval *restrict at, void *restrict zone) {
  (void)zone;
  struct timespec precise;
  int result = clock_gettime(CLOCK_REALTIME, &precise);
  at->tv_sec = precise.tv_sec;
  at->tv_usec = precise.tv_nsec / 1000;
  return result;
}

time_t time(time_t *at) {
  struct timespec precise;
  clock_gettime(CLOCK_REALTIME, &precise);
  if (at) *at = precise.tv_sec;
  return precise.tv_sec;
}

// libnats counts from the wall clock until when it waits; the kernel's own is not late. A time of a monotonic clock is
// one since the machine's start, and far smaller.
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict end) {
  bool is_wall = end->tv_sec > 1000000000;
  struct timespec right = {.tv_sec = end->tv_sec + (is_wall ? late : 0), .tv_nsec = end->tv_nsec};
  return pthread_cond_clockwait(condition, mutex, is_wall ? CLOCK_REALTIME : CLOCK_MONOTONIC, &right);
}
