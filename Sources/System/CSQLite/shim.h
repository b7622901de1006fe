// SQLite, and wrappers for its variadic functions, which Swift cannot call.
#pragma once
#include <sqlite3.h>

// Disables all mutexes and enables the accounting that the heap limit needs. Fails once SQLite is in use.
static inline int millrace_sqlite_use_one_thread(void) {
  int status = sqlite3_config(SQLITE_CONFIG_SINGLETHREAD);
  return status == SQLITE_OK ? sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 1) : status;
}

// Prepares a connection for untrusted SQL. Double quotes then always denote a name, never a string.
static inline int millrace_sqlite_restrict(sqlite3 *database) {
  static const int disabled[] = {
      SQLITE_DBCONFIG_DQS_DML,        SQLITE_DBCONFIG_DQS_DDL,     SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION,
      SQLITE_DBCONFIG_ENABLE_TRIGGER, SQLITE_DBCONFIG_ENABLE_VIEW, SQLITE_DBCONFIG_TRUSTED_SCHEMA,
  };
  // A lookaside buffer would cost each idle connection tens of kilobytes.
  sqlite3_db_config(database, SQLITE_DBCONFIG_LOOKASIDE, (void *)0, 0, 0);
  // Transitive constraints lose the collation of `a.x = b.x AND b.x COLLATE c = 'text'`.
  unsigned disabled_optimizations = 0x00000080u;
#if SQLITE_VERSION_NUMBER < 3042000
  // The Bloom filters of these versions hash the length of text, and so miss text that a collation makes equal.
  disabled_optimizations |= 0x00080000u;
#endif
  sqlite3_test_control(SQLITE_TESTCTRL_OPTIMIZATIONS, database, disabled_optimizations);
  int status = sqlite3_db_config(database, SQLITE_DBCONFIG_DEFENSIVE, 1, (int *)0);
  for (unsigned i = 0; status == SQLITE_OK && i < sizeof disabled / sizeof *disabled; i++)
    status = sqlite3_db_config(database, disabled[i], 0, (int *)0);
  return status;
}
