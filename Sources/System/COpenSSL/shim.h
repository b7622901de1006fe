// Imports OpenSSL 3, and wraps what Swift cannot use directly: function-like macros, and parameter lists that keep
// pointers to their names.
#include <openssl/bio.h>
#include <openssl/core_names.h>
#include <openssl/ec.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/kdf.h>
#include <openssl/param_build.h>
#include <openssl/params.h>
#include <openssl/pem.h>
#include <openssl/rand.h>
#include <openssl/rsa.h>
#include <openssl/sha.h>
#include <openssl/ssl.h>
#include <openssl/x509.h>

static inline long millrace_SSL_CTX_set_min_proto_version(SSL_CTX *context, int version) {
  return SSL_CTX_set_min_proto_version(context, version);
}
static inline long millrace_SSL_CTX_set_mode(SSL_CTX *context, long mode) {
  return SSL_CTX_set_mode(context, mode);
}
static inline long millrace_SSL_CTX_set_session_cache_mode(SSL_CTX *context, long mode) {
  return SSL_CTX_set_session_cache_mode(context, mode);
}
static inline uint64_t millrace_SSL_OP_NO_RENEGOTIATION(void) { return SSL_OP_NO_RENEGOTIATION; }
static inline uint64_t millrace_SSL_OP_NO_COMPRESSION(void) { return SSL_OP_NO_COMPRESSION; }
static inline uint64_t millrace_SSL_OP_CIPHER_SERVER_PREFERENCE(void) {
  return SSL_OP_CIPHER_SERVER_PREFERENCE;
}

static inline int millrace_hmac_sha256_init(EVP_MAC_CTX *context, const void *key, size_t key_bytes) {
  OSSL_PARAM parameters[] = {
      OSSL_PARAM_construct_utf8_string(OSSL_MAC_PARAM_DIGEST, "SHA256", 0), OSSL_PARAM_construct_end()};
  return EVP_MAC_init(context, key, key_bytes, parameters);
}
static inline int millrace_hkdf_sha256(EVP_KDF_CTX *context, const void *secret, size_t secret_bytes, const void *salt,
                                       size_t salt_bytes, const void *info, size_t info_bytes, void *target,
                                       size_t target_bytes) {
  OSSL_PARAM parameters[] = {
      OSSL_PARAM_construct_utf8_string(OSSL_KDF_PARAM_DIGEST, "SHA256", 0),
      OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_KEY, (void *)secret, secret_bytes),
      OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_SALT, (void *)salt, salt_bytes),
      OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_INFO, (void *)info, info_bytes), OSSL_PARAM_construct_end()};
  return EVP_KDF_derive(context, target, target_bytes, parameters);
}

// Builds a public key from the numbers of a JWK. Returns NULL if OpenSSL rejects them, such as a point not on the
// curve.
static inline EVP_PKEY *millrace_public_key(const char *type, OSSL_PARAM_BLD *numbers) {
  EVP_PKEY *key = NULL;
  OSSL_PARAM *parameters = OSSL_PARAM_BLD_to_param(numbers);
  EVP_PKEY_CTX *context = EVP_PKEY_CTX_new_from_name(NULL, type, NULL);
  if (parameters == NULL || context == NULL || EVP_PKEY_fromdata_init(context) != 1 ||
      EVP_PKEY_fromdata(context, &key, EVP_PKEY_PUBLIC_KEY, parameters) != 1)
    key = NULL;
  EVP_PKEY_CTX_free(context);
  OSSL_PARAM_free(parameters);
  return key;
}
static inline EVP_PKEY *millrace_rsa_key(const void *modulus, int modulus_bytes, const void *exponent,
                                         int exponent_bytes) {
  BIGNUM *n = BN_bin2bn(modulus, modulus_bytes, NULL), *e = BN_bin2bn(exponent, exponent_bytes, NULL);
  OSSL_PARAM_BLD *numbers = OSSL_PARAM_BLD_new();
  EVP_PKEY *key = NULL;
  if (n != NULL && e != NULL && numbers != NULL && OSSL_PARAM_BLD_push_BN(numbers, OSSL_PKEY_PARAM_RSA_N, n) == 1 &&
      OSSL_PARAM_BLD_push_BN(numbers, OSSL_PKEY_PARAM_RSA_E, e) == 1)
    key = millrace_public_key("RSA", numbers);
  OSSL_PARAM_BLD_free(numbers);
  BN_free(n);
  BN_free(e);
  return key;
}
static inline EVP_PKEY *millrace_ec_key(const char *curve, const void *point, size_t point_bytes) {
  OSSL_PARAM_BLD *numbers = OSSL_PARAM_BLD_new();
  EVP_PKEY *key = NULL;
  if (numbers != NULL &&
      OSSL_PARAM_BLD_push_utf8_string(numbers, OSSL_PKEY_PARAM_GROUP_NAME, curve, 0) == 1 &&
      OSSL_PARAM_BLD_push_octet_string(numbers, OSSL_PKEY_PARAM_PUB_KEY, point, point_bytes) == 1)
    key = millrace_public_key("EC", numbers);
  OSSL_PARAM_BLD_free(numbers);
  return key;
}

// Hashes without a provider context, whose allocation costs more than hashing a short input.
static inline void millrace_SHA256(const void *bytes, size_t count, void *digest) {
#ifdef OPENSSL_NO_DEPRECATED_3_0
  SHA256(bytes, count, digest);
#else
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wdeprecated-declarations"
  SHA256_CTX context;
  SHA256_Init(&context);
  SHA256_Update(&context, bytes, count);
  SHA256_Final(digest, &context);
#pragma clang diagnostic pop
#endif
}
