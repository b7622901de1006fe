#pragma once

typedef struct {
  const void *start;
  long count;
} millrace_document;

extern const millrace_document millrace_openapi;

/// A text file of the web console. Both fields end with a NUL byte.
typedef struct {
  /// The path below Sources/Console.
  const char *path;
  const unsigned char *text;
} millrace_console_file;

/// All files of the web console, followed by an entry whose `path` is null.
extern const millrace_console_file *const millrace_console_files;
