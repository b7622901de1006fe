// The default settings of each scheme, in the JSON that an inbox with the scheme `custom` accepts.
import Wire

/// A preset can have five members that the API does not accept:
/// - `issues_secret`: Only the provider can choose the secret.
/// - `wrong_secret`: The prefixes of the provider's other credentials, and the rule that the error states.
/// - `deduplicate_by`: Replaces `delivery_id` for deduplication, but not for the record header.
/// - `token_in_envelope`: A token in the body is beside the array that is split, instead of in each event.
/// - `basic_user`: A token in a header is the user name of Basic authentication.
///
/// Inboxes store only the name of their preset. A change to `delivery_id`, `event_type` or `split` can therefore make
/// retries look new, and a node of the previous release cannot verify a new preset.
enum InboxPresets {
  static let all: JSONObject = {
    guard let presets = try? JSONValue.parse(text).asObject else {
      preconditionFailure("the presets are not valid JSON")
    }
    return presets
  }()

  private static func standardWebhooks(_ name: String) -> String {
    """
    "from": {"header": "\(name)-signature"}, "prefix": "v1,", "separators": " ",
    "encoding": "base64",
    "secret_encoding": "whsec", "timestamp": {"header": "\(name)-timestamp"},
    "signed_content": "{header:\(name)-id}.{timestamp}.{body}"
    """
  }

  private static let webhook = standardWebhooks("webhook")
  private static let svix =
    standardWebhooks("svix") + #", "equal_headers": ["webhook-id", "svix-id"]"#
  private static let twilio =
    #""from": {"header": "x-twilio-signature"}, "encoding": "base64", "url_form": "optional_port""#
  private static let twilioForm = twilio + #", "signed_content": "{url}{form}""#
  private static let twilioJSON =
    twilio + #", "signed_content": "{url}", "body_hash": {"parameter": "bodySHA256"}"#
  private static let twilioSHA256 =
    #"{"header": "x-twilio-webhooks-signature-settings", "contains": "HMAC_SHA256"}"#

  private static let text = """
    {
      "standard_webhooks": {
        "signature": [
          {"when": {"header": "webhook-signature"}, \(webhook)},
          {"when": {"header": "svix-signature"}, \(svix)},
          {\(webhook)}],
        "delivery_id": [{"header": "webhook-id"}, {"header": "svix-id"}],
        "event_type": {"pointer": "/type"}
      },
      "svix": {
        "issues_secret": true,
        "signature": [{"when": {"header": "webhook-signature"}, \(webhook)}, {\(svix)}],
        "delivery_id": [{"header": "webhook-id"}, {"header": "svix-id"}],
        "event_type": [{"pointer": "/type"}, {"pointer": "/event_type"}, {"pointer": "/eventType"}]
      },
      "github": {
        "signature": {
          "from": {"header": "x-hub-signature-256"}, "prefix": "sha256=", "separators": ""},
        "delivery_id": {"header": "x-github-delivery"},
        "event_type": {"header": "x-github-event"}
      },
      "stripe": {
        "issues_secret": true,
        "wrong_secret": {
          "prefixes": ["sk_", "rk_", "pk_"],
          "rule": "be the endpoint's signing secret, which starts with whsec_, not an API key"},
        "signature": {
          "from": {"header": "stripe-signature"}, "prefix": "v1=", "separators": ",",
          "timestamp": {"header": "stripe-signature", "prefix": "t="}},
        "delivery_id": {"pointer": "/id"},
        "event_type": {"pointer": "/type"}
      },
      "slack": {
        "issues_secret": true,
        "wrong_secret": {
          "prefixes": ["xoxb-", "xoxp-", "xapp-"],
          "rule": "be the app's signing secret, not a token"},
        "signature": {
          "from": {"header": "x-slack-signature"}, "prefix": "v0=", "separators": "",
          "timestamp": {"header": "x-slack-request-timestamp"},
          "signed_content": "v0:{timestamp}:{body}"},
        "challenges": [
          {"when": {"pointer": "/ssl_check", "equals": "1"}, "json": {}},
          {"when": {"pointer": "/ssl_check", "equals": "1"}, "signed": false},
          {"when": {"parameter": "ssl_check", "equals": "1"}, "signed": false, "method": "GET"},
          {"when": [{"pointer": "/type", "equals": "url_verification"}, {"pointer": "/challenge"}],
           "json": {"challenge": "{pointer:/challenge}"}}],
        "responses": [{"status": 200}],
        "delivery_id": [{"pointer": "/event_id"}, {"pointer": "/trigger_id"}],
        "event_type": [{"pointer": "/event/type"}, {"pointer": "/type"}, {"pointer": "/command"}]
      },
      "shopify": {
        "issues_secret": true,
        "signature": {
          "from": {"header": "x-shopify-hmac-sha256"}, "encoding": "base64", "separators": ""},
        "delivery_id": [{"header": "x-shopify-webhook-id"}, {"header": "x-shopify-event-id"}],
        "deduplicate_by": [
          {"header": "x-shopify-event-id", "content": true}, {"header": "x-shopify-webhook-id"}],
        "event_type": {"header": "x-shopify-topic"}
      },
      "gitlab": {
        "signature": {"algorithm": "token", "from": {"header": "x-gitlab-token"}},
        "delivery_id": [
          {"header": "idempotency-key"}, {"header": "webhook-id"},
          {"header": "x-gitlab-event-uuid", "content": true}],
        "event_type": {"header": "x-gitlab-event"}
      },
      "twilio": {
        "issues_secret": true,
        "signature": [
          {"when": [\(twilioSHA256), {"parameter": "bodySHA256"}], \(twilioJSON)},
          {"when": \(twilioSHA256), \(twilioForm)},
          {"when": {"parameter": "bodySHA256"}, "algorithm": "hmac_sha1", \(twilioJSON)},
          {"algorithm": "hmac_sha1", \(twilioForm)}],
        "responses": [{"xml": "<Response/>"}],
        "delivery_id": {"header": "i-twilio-idempotency-token", "content": true},
        "event_type": [
          {"pointer": "/EventType"}, {"pointer": "/MessageStatus"}, {"pointer": "/SmsStatus"},
          {"pointer": "/CallStatus"}]
      },
      "zoom": {
        "issues_secret": true,
        "signature": {
          "from": {"header": "x-zm-signature"}, "prefix": "v0=",
          "timestamp": {"header": "x-zm-request-timestamp"},
          "signed_content": "v0:{timestamp}:{body}"},
        "challenges": [
          {"when": [{"pointer": "/event", "equals": "endpoint.url_validation"},
            {"pointer": "/payload/plainToken"}],
           "json": {"plainToken": "{pointer:/payload/plainToken}",
            "encryptedToken": "{hmac:/payload/plainToken}"}}],
        "delivery_id": {"content": true},
        "event_type": {"pointer": "/event"}
      },
      "meta": {
        "issues_secret": true,
        "signature": {"from": {"header": "x-hub-signature-256"}, "prefix": "sha256="},
        "challenges": [
          {"method": "GET", "when": [{"parameter": "hub.mode", "equals": "subscribe"},
            {"parameter": "hub.challenge"}],
           "token": {"parameter": "hub.verify_token"}, "text": "{parameter:hub.challenge}"}],
        "delivery_id": {"content": true},
        "event_type": {"pointer": "/object"}
      },
      "microsoft_graph": {
        "signature": {"algorithm": "token", "from": {"pointer": "/clientState"}},
        "challenges": [
          {"when": {"parameter": "validationToken"}, "signed": false,
           "text": "{parameter:validationToken}"}],
        "split": "/value",
        "omit": ["validationTokens"],
        "delivery_id": [
          {"pointer": "/id", "content": true},
          {"pointer": "/resourceData/@odata.etag", "content": true}],
        "event_type": [{"pointer": "/lifecycleEvent"}, {"pointer": "/changeType"}]
      },
      "discord": {
        "signature": {
          "algorithm": "ed25519", "from": {"header": "x-signature-ed25519"},
          "timestamp": {"header": "x-signature-timestamp"}, "signed_content": "{timestamp}{body}"},
        "challenges": [
          {"when": {"pointer": "/type", "equals": "0"}, "status": 204, "text": ""},
          {"when": [{"pointer": "/type", "equals": "1"}, {"pointer": "/event", "present": false}],
           "json": {"type": 1}}],
        "responses": [
          {"when": {"pointer": "/event"}, "status": 204},
          {"when": {"pointer": "/type", "equals": "3"}, "json": {"type": 6}},
          {"when": {"pointer": "/type", "equals": "4"},
           "json": {"type": 8, "data": {"choices": []}}},
          {"json": {"type": 5}}],
        "delivery_id": [{"pointer": "/id"}, {"content": true}],
        "event_type": [{"pointer": "/event/type"}, {"pointer": "/type"}]
      },
      "sendgrid": {
        "signature": {
          "algorithm": "ecdsa", "from": {"header": "x-twilio-email-event-webhook-signature"},
          "encoding": "base64",
          "timestamp": {"header": "x-twilio-email-event-webhook-timestamp"},
          "signed_content": "{timestamp}{body}"},
        "tolerance": "25h",
        "split": "",
        "delivery_id": [{"pointer": "/sg_event_id"}, {"content": true}],
        "event_type": {"pointer": "/event"}
      },
      "mailgun": {
        "issues_secret": true,
        "signature": [
          {"when": {"pointer": "/token"}, "from": {"pointer": "/signature"},
           "timestamp": {"pointer": "/timestamp"},
           "nonce": {"pointer": "/token"}, "signed_content": "{timestamp}{pointer:/token}"},
          {"from": [{"pointer": "/signature/signature"},
            {"pointer": "/signature/parent-signature"}],
           "timestamp": {"pointer": "/signature/timestamp"},
           "nonce": {"pointer": "/signature/token"},
           "signed_content": "{timestamp}{pointer:/signature/token}"}],
        "tolerance": "15m",
        "omit": ["signature"],
        "delivery_id": [{"pointer": "/event-data/id", "content": true}, {"pointer": "/token"}],
        "event_type": [{"pointer": "/event-data/event"}, {"pointer": "/event"}]
      },
      "paddle": {
        "issues_secret": true,
        "signature": {
          "from": {"header": "paddle-signature"}, "prefix": "h1=",
          "timestamp": {"header": "paddle-signature", "prefix": "ts="},
          "signed_content": "{timestamp}:{body}"},
        "delivery_id": {"pointer": "/event_id"},
        "event_type": {"pointer": "/event_type"}
      },
      "square": {
        "issues_secret": true,
        "signature": {
          "from": {"header": "x-square-hmacsha256-signature"}, "encoding": "base64",
          "signed_content": "{url}{body}"},
        "delivery_id": {"pointer": "/event_id"},
        "event_type": {"pointer": "/type"}
      },
      "hubspot": {
        "issues_secret": true,
        "signature": {
          "from": {"header": "x-hubspot-signature-v3"}, "encoding": "base64", "url_form": "decoded",
          "timestamp": {"header": "x-hubspot-request-timestamp"},
          "signed_content": "POST{url}{body}{timestamp}"},
        "split": "",
        "delivery_id": {"pointer": "/eventId", "content": true, "ignore": ["attemptNumber"]},
        "event_type": [{"pointer": "/subscriptionType"}, {"pointer": "/eventType"}]
      },
      "pagerduty": {
        "issues_secret": true,
        "signature": {"from": {"header": "x-pagerduty-signature"}, "prefix": "v1="},
        "delivery_id": [{"pointer": "/event/id"}, {"header": "x-webhook-id"}],
        "event_type": {"pointer": "/event/event_type"}
      },
      "linear": {
        "issues_secret": true,
        "signature": {
          "from": {"header": "linear-signature"}, "timestamp": {"pointer": "/webhookTimestamp"}},
        "delivery_id": {"header": "linear-delivery"},
        "event_type": [{"pointer": "/type"}, {"header": "linear-event"}]
      },
      "telegram": {
        "signature": {"algorithm": "token", "from": {"header": "x-telegram-bot-api-secret-token"}},
        "responses": [{"status": 200}],
        "delivery_id": {"pointer": "/update_id"}
      },
      "segment": {
        "signature": [
          {"when": {"pointer": "/writeKey"},
           "algorithm": "token", "from": {"pointer": "/writeKey"}},
          {"algorithm": "token", "from": {"header": "authorization"}, "prefix": "Basic "}],
        "basic_user": true,
        "token_in_envelope": true,
        "split": "/batch",
        "delivery_id": {"pointer": "/messageId"},
        "event_type": {"pointer": "/type"}
      },
      "url": {
        "signature": {"algorithm": "token", "from": {"parameter": "secret"}},
        "delivery_id": {"header": "idempotency-key"}
      },
      "hmac": {"delivery_id": {"header": "idempotency-key"}},
      "custom": {"delivery_id": {"header": "idempotency-key"}}
    }
    """
}
