// A clock that leaps forward. When preloaded, it adds the 64-bit number of seconds in the file FAST_CLOCK_FILE to both
// the wall clock and the monotonic clocks, and ends the waits that a leap has made due. The server therefore sees time
// pass, and no clock step. The machine's clock is not changed.
//
// Whenever the file's second number changes, the process writes the bytes that it has allocated to FAST_CLOCK_FILE.PID.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <malloc.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000L
#define POLL_NANOSECONDS 4000000L
#define SEMAPHORE_POLL_NANOSECONDS 50000000L
#define DESCRIPTORS_MAX 4096

static const volatile struct { int64_t offset_seconds, heap_requests; } *shared;

struct waiter {
  pthread_cond_t *condition;
  clockid_t clock;
  int64_t end;
  struct waiter *next;
};

// Protects `waiters` and `timer_ends`.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct waiter *waiters;
// The fast monotonic time at which each timer descriptor expires, or 0.
static int64_t timer_ends[DESCRIPTORS_MAX];

static int64_t offset(void) { return shared ? shared->offset_seconds : 0; }

static int64_t nanoseconds(const struct timespec *time) {
  return time->tv_sec < INT64_MAX / SECOND / 2 ? time->tv_sec * SECOND + time->tv_nsec : INT64_MAX / 2;
}

static struct timespec timespec_of(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

static int64_t real_now(clockid_t clock) {
  struct timespec time;
  syscall(SYS_clock_gettime, clock, &time);
  return nanoseconds(&time);
}

static int64_t fast_now(clockid_t clock) { return real_now(clock) + offset() * SECOND; }

// A deadline does not name its clock, but a monotonic time counts from the machine's start and is far smaller.
static clockid_t clock_of(const struct timespec *end) {
  return end->tv_sec > SECOND ? CLOCK_REALTIME : CLOCK_MONOTONIC;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = (int)syscall(SYS_clock_gettime, clock, time);
  bool is_cpu_time = clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
  if (result == 0 && !is_cpu_time) time->tv_sec += offset();
  return result;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
  (void)zone;
  int64_t now = fast_now(CLOCK_REALTIME);
  *time = (struct timeval){now / SECOND, now % SECOND / 1000};
  return 0;
}

time_t time(time_t *result) {
  time_t now = fast_now(CLOCK_REALTIME) / SECOND;
  if (result) *result = now;
  return now;
}

int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict end) {
  struct waiter self = {condition, clock_of(end), nanoseconds(end), NULL};
  pthread_mutex_lock(&lock);
  self.next = waiters;
  waiters = &self;
  pthread_mutex_unlock(&lock);
  struct timespec real_end = timespec_of(self.end - offset() * SECOND);
  int result = real_end.tv_sec > 0 ? pthread_cond_clockwait(condition, mutex, self.clock, &real_end) : ETIMEDOUT;
  pthread_mutex_lock(&lock);
  struct waiter **link = &waiters;
  while (*link != &self) link = &(*link)->next;
  *link = self.next;
  pthread_mutex_unlock(&lock);
  return fast_now(self.clock) >= self.end ? ETIMEDOUT : result;
}

// Waking a semaphore would change its count, so this wait polls instead.
int sem_timedwait(sem_t *restrict semaphore, const struct timespec *restrict end) {
  while (true) {
    int64_t left = nanoseconds(end) - fast_now(CLOCK_REALTIME);
    int64_t wait = left < SEMAPHORE_POLL_NANOSECONDS ? left : SEMAPHORE_POLL_NANOSECONDS;
    struct timespec real_end = timespec_of(real_now(CLOCK_MONOTONIC) + (wait > 0 ? wait : 0));
    int result = sem_clockwait(semaphore, CLOCK_MONOTONIC, &real_end);
    if (result == 0 || errno != ETIMEDOUT || wait == left) return result;
  }
}

static int arm(int descriptor, struct itimerspec setting, struct itimerspec *previous) {
  int64_t left = timer_ends[descriptor] - fast_now(CLOCK_MONOTONIC);
  if (timer_ends[descriptor]) setting.it_value = timespec_of(left > 0 ? left : 1);
  return (int)syscall(SYS_timerfd_settime, descriptor, 0, &setting, previous);
}

int timerfd_settime(int descriptor, int flags, const struct itimerspec *setting, struct itimerspec *previous) {
  if (descriptor < 0 || descriptor >= DESCRIPTORS_MAX) abort();
  int64_t delay = nanoseconds(&setting->it_value);
  bool is_armed = delay != 0;
  if (flags & TFD_TIMER_ABSTIME) delay -= fast_now(clock_of(&setting->it_value));
  pthread_mutex_lock(&lock);
  timer_ends[descriptor] = is_armed ? fast_now(CLOCK_MONOTONIC) + delay : 0;
  int result = arm(descriptor, *setting, previous);
  pthread_mutex_unlock(&lock);
  return result;
}

static void shorten_timers(void) {
  for (int descriptor = 0; descriptor < DESCRIPTORS_MAX; descriptor++) {
    struct itimerspec setting;
    if (!timer_ends[descriptor] || timerfd_gettime(descriptor, &setting) != 0) continue;
    if (nanoseconds(&setting.it_value) != 0) arm(descriptor, setting, NULL);
  }
}

static void report_heap(void) {
  char path[4096];
  snprintf(path, sizeof path, "%s.%d", getenv("FAST_CLOCK_FILE"), getpid());
  struct mallinfo2 heap = mallinfo2();
  int file = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
  dprintf(file, "%zu\n", heap.uordblks + heap.hblkhd);
  close(file);
}

static void *watch(void *unused) {
  int64_t last_offset = offset(), heap_requests = shared->heap_requests;
  while (true) {
    nanosleep(&(struct timespec){0, POLL_NANOSECONDS}, NULL);
    pthread_mutex_lock(&lock);
    if (last_offset != offset()) {
      last_offset = offset();
      shorten_timers();
    }
    // This is repeated in every round, because a waiter is listed shortly before it waits.
    int64_t wall = fast_now(CLOCK_REALTIME), monotonic = fast_now(CLOCK_MONOTONIC);
    for (struct waiter *waiter = waiters; waiter; waiter = waiter->next) {
      int64_t now = waiter->clock == CLOCK_REALTIME ? wall : monotonic;
      if (now >= waiter->end) pthread_cond_broadcast(waiter->condition);
    }
    pthread_mutex_unlock(&lock);
    if (heap_requests != shared->heap_requests) {
      heap_requests = shared->heap_requests;
      report_heap();
    }
  }
  return unused;
}

__attribute__((constructor)) static void start(void) {
  int file = open(getenv("FAST_CLOCK_FILE"), O_RDONLY | O_CLOEXEC);
  void *mapped = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, file, 0);
  if (mapped == MAP_FAILED) abort();
  shared = mapped;
  close(file);
  // The thread must not receive the signals that the server waits for.
  sigset_t all, previous;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &previous);
  pthread_t thread;
  if (pthread_create(&thread, NULL, watch, NULL) != 0) abort();
  pthread_setname_np(thread, "fast-clock");
  pthread_sigmask(SIG_SETMASK, &previous, NULL);
}
