// Imports jansson, and wraps its reference counting, whose inline functions Swift cannot import.
#include <jansson.h>

static inline void jansson_decref(json_t *json) { json_decref(json); }
