// Loads libnats at run time, and forwards the functions that Millrace calls to it.
//
// Structure sizes differ between libnats releases, so the library must match the headers that this file was compiled
// with. The Millrace packages include that release.
#define _GNU_SOURCE
#include "shim.h"

#include <dlfcn.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define TEXT_OF(number) #number
#define TEXT(number) TEXT_OF(number)
#define RELEASE TEXT(NATS_VERSION_MAJOR) "." TEXT(NATS_VERSION_MINOR)
#define FILE_NAME "libnats.so." RELEASE

// Each entry has the return type, the name, the parameter list and the argument list.
#define FUNCTIONS(F)                                                                                                   \
  F(natsStatus, natsConnection_Connect, (natsConnection **made, natsOptions *options), (made, options))                \
  F(void, natsConnection_Close, (natsConnection *connection), (connection))                                            \
  F(void, natsConnection_Destroy, (natsConnection *connection), (connection))                                          \
  F(int64_t, natsConnection_GetMaxPayload, (natsConnection *connection), (connection))                                 \
  F(natsStatus, natsConnection_PublishMsg, (natsConnection *connection, natsMsg *message), (connection, message))      \
  F(natsStatus, natsConnection_Subscribe,                                                                              \
    (natsSubscription **made, natsConnection *connection, const char *subject, natsMsgHandler handler, void *context), \
    (made, connection, subject, handler, context))                                                                     \
  F(natsStatus, natsConnection_SubscribeSync,                                                                          \
    (natsSubscription **made, natsConnection *connection, const char *subject), (made, connection, subject))           \
  F(natsStatus, natsInbox_Create, (natsInbox **made), (made))                                                          \
  F(void, natsInbox_Destroy, (natsInbox *inbox), (inbox))                                                              \
  F(natsStatus, natsMsg_Create,                                                                                        \
    (natsMsg **made, const char *subject, const char *reply, const char *data, int count),                             \
    (made, subject, reply, data, count))                                                                               \
  F(void, natsMsg_Destroy, (natsMsg *message), (message))                                                              \
  F(const char *, natsMsg_GetData, (const natsMsg *message), (message))                                                \
  F(int, natsMsg_GetDataLength, (const natsMsg *message), (message))                                                   \
  F(const char *, natsMsg_GetReply, (const natsMsg *message), (message))                                               \
  F(const char *, natsMsg_GetSubject, (const natsMsg *message), (message))                                             \
  F(natsStatus, natsMsgHeader_Get, (natsMsg *message, const char *key, const char **value), (message, key, value))     \
  F(natsStatus, natsMsgHeader_Set, (natsMsg *message, const char *key, const char *value), (message, key, value))      \
  F(natsStatus, natsOptions_Create, (natsOptions **made), (made))                                                      \
  F(void, natsOptions_Destroy, (natsOptions *options), (options))                                                      \
  F(natsStatus, natsOptions_LoadCATrustedCertificates, (natsOptions *options, const char *file), (options, file))      \
  F(natsStatus, natsOptions_LoadCertificatesChain, (natsOptions *options, const char *chain, const char *key),         \
    (options, chain, key))                                                                                             \
  F(natsStatus, natsOptions_SetClosedCB, (natsOptions *options, natsConnectionHandler handler, void *context),         \
    (options, handler, context))                                                                                       \
  F(natsStatus, natsOptions_SetDisconnectedCB, (natsOptions *options, natsConnectionHandler handler, void *context),   \
    (options, handler, context))                                                                                       \
  F(natsStatus, natsOptions_SetMaxPingsOut, (natsOptions *options, int count), (options, count))                       \
  F(natsStatus, natsOptions_SetMaxReconnect, (natsOptions *options, int count), (options, count))                      \
  F(natsStatus, natsOptions_SetName, (natsOptions *options, const char *name), (options, name))                        \
  F(natsStatus, natsOptions_SetPingInterval, (natsOptions *options, int64_t time), (options, time))                    \
  F(natsStatus, natsOptions_SetReconnectJitter, (natsOptions *options, int64_t time, int64_t withTLS),                 \
    (options, time, withTLS))                                                                                          \
  F(natsStatus, natsOptions_SetReconnectWait, (natsOptions *options, int64_t time), (options, time))                   \
  F(natsStatus, natsOptions_SetReconnectedCB, (natsOptions *options, natsConnectionHandler handler, void *context),    \
    (options, handler, context))                                                                                       \
  F(natsStatus, natsOptions_SetSecure, (natsOptions *options, bool isSecure), (options, isSecure))                     \
  F(natsStatus, natsOptions_SetSendAsap, (natsOptions *options, bool sends), (options, sends))                         \
  F(natsStatus, natsOptions_SetServers, (natsOptions *options, const char **servers, int count),                       \
    (options, servers, count))                                                                                         \
  F(natsStatus, natsOptions_SetTimeout, (natsOptions *options, int64_t time), (options, time))                         \
  F(natsStatus, natsOptions_SetUserCredentialsFromFiles, (natsOptions *options, const char *file, const char *seed),   \
    (options, file, seed))                                                                                             \
  F(natsStatus, natsOptions_SetUserInfo, (natsOptions *options, const char *user, const char *password),               \
    (options, user, password))                                                                                         \
  F(natsStatus, natsOptions_SetWriteDeadline, (natsOptions *options, int64_t time), (options, time))                   \
  F(const char *, natsStatus_GetText, (natsStatus status), (status))                                                   \
  F(void, natsSubscription_Destroy, (natsSubscription *subscription), (subscription))                                  \
  F(natsStatus, natsSubscription_NextMsg, (natsMsg **message, natsSubscription *subscription, int64_t time),           \
    (message, subscription, time))                                                                                     \
  F(natsStatus, natsSubscription_SetOnCompleteCB,                                                                      \
    (natsSubscription *subscription, natsOnCompleteCB handler, void *context), (subscription, handler, context))       \
  F(natsStatus, natsSubscription_SetPendingLimits, (natsSubscription *subscription, int messages, int bytes),          \
    (subscription, messages, bytes))                                                                                   \
  F(natsStatus, natsSubscription_Unsubscribe, (natsSubscription *subscription), (subscription))                        \
  F(const char *, nats_GetLastError, (natsStatus *status), (status))

// The wrappers are hidden, because libnats calls some of these functions itself and must bind to its own.
#define HAND_ON(Result, name, parameters, arguments)                                          \
  static __typeof__(name) *found_##name;                                                      \
  __attribute__((visibility("hidden"))) Result name parameters { return found_##name arguments; }
FUNCTIONS(HAND_ON)

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static bool is_loaded;
static char complaint[PATH_MAX + 512];

// Tries ../lib/millrace relative to the executable, and then the dynamic linker's search path.
static void *open_library(void) {
  char path[PATH_MAX + 64];
  ssize_t count = readlink("/proc/self/exe", path, PATH_MAX);
  char *name = count > 0 ? memrchr(path, '/', (size_t)count) : NULL;
  if (name) {
    strcpy(name, "/../lib/millrace/" FILE_NAME);
    if (access(path, F_OK) == 0) return dlopen(path, RTLD_NOW | RTLD_LOCAL);
  }
  return dlopen(FILE_NAME, RTLD_NOW | RTLD_LOCAL);
}

static bool load(void) {
  void *library = open_library();
  if (!library) {
    snprintf(
        complaint, sizeof complaint,
        "a cluster requires libnats " RELEASE ", which cannot be loaded (%s). The Millrace packages include it. "
        "If you built from source, install the same version of libnats-dev as on the build machine",
        dlerror());
    return false;
  }
#define FIND(Result, name, parameters, arguments)                                                          \
  if (!(found_##name = (__typeof__(found_##name))dlsym(library, #name))) {                                 \
    snprintf(complaint, sizeof complaint, FILE_NAME " is incompatible: it has no function " #name);        \
    dlclose(library);                                                                                      \
    return false;                                                                                          \
  }
  FUNCTIONS(FIND)
  return true;
}

const char *millrace_load_nats(void) {
  pthread_mutex_lock(&lock);
  is_loaded = is_loaded || load();
  pthread_mutex_unlock(&lock);
  return is_loaded ? NULL : complaint;
}
