#pragma once

typedef struct {
  const void *start;
  long count;
} millrace_document;

extern const millrace_document millrace_openapi, millrace_docs_page, millrace_tail_page;
