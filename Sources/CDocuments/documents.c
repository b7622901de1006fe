// Embeds the static files that the server serves. SwiftPM's own embedding generates a literal for each byte, which
// takes seconds to compile.
#include "documents.h"

#pragma clang diagnostic ignored "-Wc23-extensions"
static const unsigned char openapi[] = {
#embed "../../openapi.yaml"
};
static const unsigned char docs_page[] = {
#embed "../Gateway/Console/docs.html"
};
static const unsigned char tail_page[] = {
#embed "../Gateway/Console/tail.html"
};

const millrace_document millrace_openapi = {openapi, sizeof openapi};
const millrace_document millrace_docs_page = {docs_page, sizeof docs_page};
const millrace_document millrace_tail_page = {tail_page, sizeof tail_page};
