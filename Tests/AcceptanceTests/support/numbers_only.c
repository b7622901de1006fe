// A resolver that knows no names, for stored.py: preloaded, it gives addresses for numbers alone, so that the webhooks
// in old stores reach nobody.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>

typedef int (*Lookup)(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *restrict node, const char *restrict service, const struct addrinfo *restrict hints,
                struct addrinfo **restrict found) {
  struct addrinfo strict = {0};
  if (hints) strict = *hints;
  strict.ai_flags |= AI_NUMERICHOST;
  return ((Lookup)dlsym(RTLD_NEXT, "getaddrinfo"))(node, service, &strict, found);
}
