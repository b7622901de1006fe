// Embeds the OpenAPI document. SwiftPM's own embedding generates a literal for each byte, which takes seconds to
// compile.
#include "documents.h"

#pragma clang diagnostic ignored "-Wc23-extensions"
static const unsigned char openapi[] = {
#embed "../../openapi.yaml"
};

const millrace_document millrace_openapi = {openapi, sizeof openapi};
