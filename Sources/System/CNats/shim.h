#pragma once
#include <nats/nats.h>

/// Loads libnats. Only a cluster needs it, so a single server can start without it. No function of <nats/nats.h> may be
/// called before this succeeds, and only those that loader.c lists are available.
/// - Returns: NULL on success, or an error message that is valid until the next call.
const char *millrace_load_nats(void);
