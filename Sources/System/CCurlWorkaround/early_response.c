// Keeps libcurl 7.88 from discarding an HTTP/2 response that arrives together with RST_STREAM(NO_ERROR).
//
// A server sends that frame when it responds before it has read the whole request (RFC 9113 §8.1). No option of libcurl
// recovers the response, so this file interposes the function with which libcurl registers its frame callback, and
// withholds that one frame. nghttp2 still closes the stream. Delete this module when Debian 12 is no longer supported.
#define _GNU_SOURCE
#include <curl/curl.h>
#include <dlfcn.h>
#include <nghttp2/nghttp2.h>
#include <string.h>

static _Atomic nghttp2_on_frame_recv_callback libcurl_callback;

static int without_clean_resets(nghttp2_session *session, const nghttp2_frame *frame, void *context) {
  if (frame->hd.type == NGHTTP2_RST_STREAM && frame->rst_stream.error_code == NGHTTP2_NO_ERROR) return 0;
  nghttp2_on_frame_recv_callback callback = libcurl_callback;
  return callback(session, frame, context);
}

void nghttp2_session_callbacks_set_on_frame_recv_callback(
    nghttp2_session_callbacks *callbacks, nghttp2_on_frame_recv_callback callback) {
  void (*original)(nghttp2_session_callbacks *, nghttp2_on_frame_recv_callback) = dlsym(RTLD_NEXT, __func__);
  Dl_info owner;
  if (dladdr((void *)callback, &owner) && owner.dli_fname && strstr(owner.dli_fname, "libcurl.so") &&
      curl_version_info(CURLVERSION_NOW)->version_num >> 8 == 0x0758) {
    libcurl_callback = callback;
    callback = without_clean_resets;
  }
  original(callbacks, callback);
}
