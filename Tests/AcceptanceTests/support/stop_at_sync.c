// Stops the process with SIGSTOP before each sync, so that migration_kills.py can read its files and then continue or
// kill it. Only a child of the process STOP_AT_SYNC_PARENT stops, because the server's workers inherit the library.
#define _GNU_SOURCE
#include <signal.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int stop_and_sync(long call, int file) {
  const char *parent = getenv("STOP_AT_SYNC_PARENT");
  if (parent && atol(parent) == getppid()) raise(SIGSTOP);
  return (int)syscall(call, file);
}

int fsync(int file) { return stop_and_sync(SYS_fsync, file); }

int fdatasync(int file) { return stop_and_sync(SYS_fdatasync, file); }
