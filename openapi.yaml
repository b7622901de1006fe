openapi: 3.1.0
info:
  title: Millrace
  version: "1"
  summary: Durable, partitioned event streams that need nothing but HTTP.
  description: |
    Streams are cut into shards; a shard numbers its records 0, 1, 2, … without holes. A record is a
    JSON value, kept byte for byte, or opaque bytes with their content type; it may have a key and
    headers.

    **Shard of a record.** `xxh64(key, seed 0)` (XXH64 of the key's UTF-8 bytes, as its specification
    at github.com/Cyan4973/xxHash has it) is a 64-bit number; the shard's index is the high 64 bits of
    `hash × shards`. So shard 0 has the lowest hashes; `GET …/shards` gives each one's `key_range`.

    **Numbers.** Offsets, byte counts, epochs and sequences are decimal strings. Durations are `500ms`,
    `30s`, `5m`, `2h`, `7d`. Times are RFC 3339 in UTC with milliseconds.

    **Methods.** HEAD is taken wherever GET is, and answers with the headers alone. OPTIONS on any path
    answers 204 with `Allow`, and a browser's preflight where origins are named. Another method is 405.

    **Strictness.** A query parameter or body field that is not listed here is refused, and nothing is
    half-applied.

    **Failures.** Every failure is an `application/problem+json` document (RFC 9457). Beside those
    listed for an operation any of them may answer with the statuses of a server in trouble (500, 503,
    504, 507), of limits (408, 413, 414, 431, 429), of HTTP itself (400, 405, 417, 501, 505), of tokens (401, 403), and
    403 to web pages. `x-problem-codes` lists every code. `applied` tells whether the request took effect.

    **Waiting.** `Prefer: wait=5` (RFC 7240) says that the client waits so many seconds, 1 to 3600. By
    then an answer has begun: if there is none, it is 504 `deadline_exceeded`, whose `applied` is `maybe`
    unless the request only reads. Long polls end in time, with what there is.

    **Browsers.** Form types (`application/x-www-form-urlencoded`, `multipart/form-data`) are never
    taken. A foreign `Origin` is refused unless the operator named it, and without tokens so is a
    `Host` that is not loopback.

    **Tokens.** Once the first [token](#/paths/~1v1~1tokens~1{token}/put) is made, requests say who sends them:
    `Authorization: Bearer mr_…`. Without one, or with one that does not hold, it is 401 `unauthenticated`; what the
    token does not allow is 403 `forbidden`, whether it exists or not, and lists leave it out. An operator may also trust
    others to sign tokens (JWT): RFC 9068, with the same scopes in a claim. One whose key is not known yet gets its 401
    with `Retry-After`.

    **Limits.** A token and a stream may have [limits](#/components/schemas/TokenLimits). What passes one is 429
    `rate_limited` or `quota_full`, has done nothing, and may be sent again after `Retry-After`. All answers to whoever has
    limits say in `RateLimit-Policy` and `RateLimit` what is left (draft-ietf-httpapi-ratelimit-headers-10).

    **Who did what.** From then on each administrative call is a record of the stream `_audit`, an
    [AuditEntry](#/components/schemas/AuditEntry): backups, and all but GET, appends, pulls and acks, refused ones too. It is read like
    any stream, with a scope that names it (`streams:read:_audit`); `admin` and `*` are not enough.

    **Every answer** has a `Request-Id`: the client's own if it sent a sane one.
  license: { name: Apache-2.0, identifier: Apache-2.0 }
servers:
  - url: /
tags:
  - { name: streams, description: "Streams and their shards." }
  - { name: records, description: "Appending and reading." }
  - { name: subscriptions, description: "Durable places in a stream that consumers share." }
  - { name: consuming, description: "Working off what a subscription delivers." }
  - { name: connectors, description: "Airbyte connectors: data in from sources, out to destinations." }
  - { name: cluster, description: "The nodes, and who serves what." }
  - { name: tokens, description: "Who may do what." }
  - { name: operation, description: "For those who run the server." }

paths:
  /v1/streams:
    get:
      operationId: listStreams
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: Lists streams by name.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Only streams whose names begin so.
          schema: { type: string }
          example: orders
      responses:
        "200":
          description: A page of streams, in name order.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Stream" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}:
    parameters:
      - $ref: "#/components/parameters/stream"
    put:
      operationId: ensureStream
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Makes the stream, or makes sure that it is so already.
      description: |
        Every field may be left out. If the stream exists, only the fields given are compared:
        `exists_differently` (409) says which differ. `If-None-Match: *` makes it only, and is refused
        with `already_exists` (412) if it is there. `If-Match` goes with PATCH.
      parameters:
        - name: If-None-Match
          in: header
          description: "`*`: create only."
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: false
        content:
          application/json:
            schema: { $ref: "#/components/schemas/StreamSettings" }
            example:
              { shards: 4, retention: { age: 7d, bytes: "50000000000" }, labels: { team: a } }
      responses:
        "200":
          description: It exists and is so.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Stream" }
        "201":
          description: It was made.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The stream's path.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Stream" }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getStream
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: Shows the stream.
      parameters:
        - $ref: "#/components/parameters/ifNoneMatch"
      responses:
        "200":
          description: The stream.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Stream" }
        "304":
          description: It is still as `If-None-Match` says.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeStream
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Changes the stream by a JSON merge patch (RFC 7396).
      description: |
        A label given as null is removed. `retention.age` and `retention.bytes` given as null mean no
        limit. `shards` is fixed: another number is 409 `fixed_field`.
      parameters:
        - $ref: "#/components/parameters/ifMatchStream"
      requestBody:
        required: false
        content:
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/StreamPatch" }
            example: { retention: { age: 30d } }
          application/json:
            schema: { $ref: "#/components/schemas/StreamPatch" }
            example: { labels: { team: null, tier: gold } }
      responses:
        "200":
          description: The stream as it is now.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Stream" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteStream
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Deletes the stream and its records.
      description: |
        A stream made again under the name has a new `incarnation` and shares nothing with the old one.

        While a subscription reads from it or buries into it, or a connector uses it, this is 409
        `stream_in_use` with the first ten of them in `subscriptions` and `connectors`;
        `GET /v1/subscriptions?stream=` lists all subscriptions. With `force=true` it goes all the same:
        a subscription that read from it answers 410 `stream_replaced` from then on, whatever stream has
        its name, and can only be shown and deleted.
      parameters:
        - $ref: "#/components/parameters/ifMatchStream"
        - name: force
          in: query
          description: Delete it even while subscriptions or connectors need it.
          schema: { type: boolean, default: false }
      responses:
        "204": { description: It is gone. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}:trim:
    parameters:
      - $ref: "#/components/parameters/stream"
    post:
      operationId: trimStream
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Drops the records of every shard that are older than a time.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [before]
              additionalProperties: false
              properties:
                before:
                  description: "`@TIME`, or `tail` for all there are."
                  anyOf:
                    - { $ref: "#/components/schemas/AtTime" }
                    - { const: tail }
            example: { before: "@2026-01-01T00:00:00Z" }
      responses:
        "200":
          description: Where each shard begins now.
          content:
            application/json:
              schema:
                type: object
                required: [items]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Trimmed" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/shards:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: listShards
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: Lists the stream's shards.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of shards, by index.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Shard" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/shards/{shard}:trim:
    parameters:
      - $ref: "#/components/parameters/stream"
      - $ref: "#/components/parameters/shard"
    post:
      operationId: trimShard
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Drops the shard's records below an offset or a time.
      description: |
        The shard's `earliest` moves at once; space follows. An offset below `earliest` changes nothing;
        one above the tail is 416 `beyond_tail`.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [before]
              additionalProperties: false
              properties:
                before:
                  description: An offset, `@TIME`, or `tail` for all there are.
                  anyOf:
                    - { $ref: "#/components/schemas/Offset" }
                    - { $ref: "#/components/schemas/AtTime" }
                    - { const: tail }
            example: { before: "500" }
      responses:
        "200":
          description: Where the shard begins now.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Trimmed" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/records:
    parameters:
      - $ref: "#/components/parameters/stream"
    post:
      operationId: appendToStream
      security: [{ token: [streams:append] }]
      tags: [records]
      summary: Appends records, each to the shard of its key.
      description: |
        Records with equal keys go to one shard, in order. Those without a key go to one shard for the
        whole request and to another for the next request; with producer headers or an idempotency key
        a repeated request takes the same shard again.

        A batch is atomic within a shard. If it spans several, it succeeds whole, or the problem's
        `shards` lists what each one did (`partly_applied`); the same request may then be sent again
        under the same producer headers or idempotency key.

        The 200 comes after the records are durable, and only then can anybody read them.

        With `stream=true` lines are appended while they arrive, as `uploadToStream` does.
      parameters: &append
        - $ref: "#/components/parameters/stream_"
        - $ref: "#/components/parameters/keyPointer"
        - $ref: "#/components/parameters/split"
        - $ref: "#/components/parameters/recordKey"
        - $ref: "#/components/parameters/recordHeader"
        - $ref: "#/components/parameters/producerID"
        - $ref: "#/components/parameters/producerEpoch"
        - $ref: "#/components/parameters/producerSeq"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/contentEncoding"
      requestBody: &records
        required: true
        description: |
          At least one record. With `ce-*` headers (CloudEvents in binary mode) the attributes become
          the record's headers under their names with `ce-`, `ce-partitionkey` its key, and the body,
          JSON or not, its value.

          Lines of JSON are taken under their other names, too (`application/jsonl` and the like), and JSON
          under names of its own such as `application/ld+json`, which the record's header `content-type`
          keeps; text sequences (`application/json-seq`) are 415. Without a type an object or an array is
          JSON, and objects a line each are NDJSON. Everything else is kept as bytes of its type, and the
          answer says so (`kept_as`).
        content:
          application/json:
            # The `allOf`s here say nothing new. Without them openapi-python-client makes an append that fails.
            schema: { description: Any JSON value., allOf: [ {} ] }
            example: { user: u1, total: 12.5 }
          application/x-ndjson:
            schema: { type: string }
            example: |
              {"user":"u1","total":12.5}
              {"user":"u2","total":3}
          application/vnd.millrace.records+json:
            schema: { $ref: "#/components/schemas/Envelope" }
            example:
              records:
                - { key: u1, headers: { trace: a }, value: { total: 12.5 } }
                - { value_base64: AAE= }
          application/cloudevents+json:
            schema: { $ref: "#/components/schemas/CloudEvent" }
            example:
              { specversion: "1.0", id: a1, source: /shop, type: order.paid, partitionkey: u1,
                data: { total: 12.5 } }
          application/cloudevents-batch+json:
            schema:
              type: array
              minItems: 1
              maxItems: 10000
              allOf: [ { items: { $ref: "#/components/schemas/CloudEvent" } } ]
          application/octet-stream:
            schema: { type: string, format: binary, minLength: 1 }
      responses: &appended
        "200":
          description: The records are durable.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Appended" }
              example:
                { appended: 2, duplicate: false,
                  ranges: [ { shard: 0, start: "1044", end: "1046" } ] }
        "400": { $ref: "#/components/responses/Problem" }
        "403": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "413": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        "429": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    put:
      operationId: uploadToStream
      security: [{ token: [streams:append] }]
      tags: [records]
      summary: Appends lines while they arrive.
      description: |
        A body of any length, such as `curl -T FILE` and `tail -f FILE | curl -T -` send: every line is a record, appended
        some milliseconds after it came, in order. `POST` with `stream=true` does the same. Without a type, lines that
        are a JSON object or array are kept as JSON and others as text.

        The answer comes when the body is over. If the upload ends before that, the problem says how far it got: `lines`
        from the first on are done, of which `appended` were records. Under an `Idempotency-Key` the whole body may then
        be sent again, for a day: lines that are there are passed over, whatever became of the first request.
      parameters: &upload
        - $ref: "#/components/parameters/stream_"
        - $ref: "#/components/parameters/keyPointer"
        - $ref: "#/components/parameters/recordKey"
        - $ref: "#/components/parameters/recordHeader"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/contentEncoding"
      requestBody: &lines
        description: Nothing at all is taken, too, for a pipe may have had no line.
        content:
          application/x-ndjson:
            schema: { type: string }
            example: |
              {"user":"u1","total":12.5}
              {"user":"u2","total":3}
          text/plain:
            schema: { type: string, format: binary }
      responses: *appended
    get:
      operationId: readStream
      security: [{ token: [streams:read] }]
      tags: [records]
      summary: Reads all shards of a stream; ordered within each.
      description: |
        One URL, four ways: a page of JSON; the same held open until there is something (`wait`);
        NDJSON, with `live=ndjson` without end; and server-sent events (`Accept: text/event-stream` or
        `live=sse`). A stream of more than 64 shards is read shard by shard (`too_many_shards`).

        **Server-sent events.** `open` comes first, then a `record` for each record (named `message`
        with `event=message`; with `batch=true` a `batch` holds an array of them), `gap` where retention
        overtook the reader, at most every 15 s a `checkpoint` when the place moved but nothing matched,
        `problem` before the server closes (`retry:` says when to come back), and `end` when there will
        never be more; whoever comes back after it gets 204. Each event's `id` is a cursor. A comment
        line is sent after 15 s of silence.

        The start is `Last-Event-ID`, else `cursor`, else `from`.
      parameters: &read
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/maxBytes"
        - $ref: "#/components/parameters/wait"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/incarnation"
        - $ref: "#/components/parameters/live"
        - $ref: "#/components/parameters/event"
        - $ref: "#/components/parameters/batch"
        - $ref: "#/components/parameters/lastEventID"
        - $ref: "#/components/parameters/lastEventIDInQuery"
        - $ref: "#/components/parameters/ticket"
        - $ref: "#/components/parameters/ifNoneMatch"
      responses: &page
        "200":
          description: Records, or a stream of them.
          headers:
            ETag:
              description: Of a page below the tail.
              schema: { type: string }
            Millrace-Cursor:
              description: "NDJSON: where this answer stopped."
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Page" }
            application/x-ndjson:
              schema: { description: A record a line., type: string }
            text/event-stream:
              schema: { $ref: "#/components/schemas/Event" }
            application/octet-stream:
              schema: { description: Values alone; of a stream of one shard., type: string, format: binary }
        "204": { description: The stream of events has ended for good. }
        "304": { description: The page is still as `If-None-Match` says. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/shards/{shard}/records:
    parameters:
      - $ref: "#/components/parameters/stream"
      - $ref: "#/components/parameters/shard"
    post:
      operationId: appendToShard
      security: [{ token: [streams:append] }]
      tags: [records]
      summary: Appends records to this shard, whatever their keys.
      description: |
        As `appendToStream`, and `If-Match` appends only at the tail that it names. A producer's
        skipped sequence is 409 `sequence_gap` here however far it is skipped.
      parameters:
        - $ref: "#/components/parameters/ifMatchTail"
        - $ref: "#/components/parameters/stream_"
        - $ref: "#/components/parameters/keyPointer"
        - $ref: "#/components/parameters/split"
        - $ref: "#/components/parameters/recordKey"
        - $ref: "#/components/parameters/recordHeader"
        - $ref: "#/components/parameters/producerID"
        - $ref: "#/components/parameters/producerEpoch"
        - $ref: "#/components/parameters/producerSeq"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/contentEncoding"
      requestBody: *records
      responses: *appended
    put:
      operationId: uploadToShard
      security: [{ token: [streams:append] }]
      tags: [records]
      summary: Appends lines to this shard while they arrive.
      description: As `uploadToStream`, whatever the records' keys.
      parameters: *upload
      requestBody: *lines
      responses: *appended
    get:
      operationId: readShard
      security: [{ token: [streams:read] }]
      tags: [records]
      summary: Reads one shard, in order.
      description: |
        As `readStream`, and: `from` and `until` may be offsets, and
        `Accept: application/octet-stream;framing=newline` (or `length`: four bytes, big-endian, before
        each) gives the values alone. Newline framing is 406 `opaque_values` where there are opaque
        bytes.
      parameters: *read
      responses:
        "200":
          description: Records, or a stream of them.
          headers:
            ETag:
              description: Of a page below the tail.
              schema: { type: string }
            Millrace-Cursor:
              description: "NDJSON and octet-stream: where this answer stopped."
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Page" }
            application/x-ndjson:
              schema: { description: A record a line., type: string }
            text/event-stream:
              schema: { $ref: "#/components/schemas/Event" }
            application/octet-stream:
              schema: { description: Values alone., type: string, format: binary }
        "204": { description: The stream of events has ended for good. }
        "304": { description: The page is still as `If-None-Match` says. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions:
    get:
      operationId: listSubscriptions
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Lists subscriptions by name.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Only subscriptions whose names begin so.
          schema: { type: string }
          example: bill
        - name: stream
          in: query
          description: Only those that read from the stream of this name or bury into it.
          schema: { type: string }
          example: orders
      responses:
        "200":
          description: A page of subscriptions, in name order.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Subscription" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:
    parameters:
      - $ref: "#/components/parameters/subscription"
    put:
      operationId: ensureSubscription
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Makes the subscription, or makes sure that it is so already.
      description: |
        A new one needs its `stream`, which must exist, and so must `dead_letter.stream` (404
        `stream_not_found` says which field). If the subscription exists, only the fields given are
        compared: `exists_differently` (409) says which differ. `If-None-Match: *` makes it only. It is
        bound to the stream as it is now: once that is deleted, this is 410 `stream_replaced`.

        Where it starts is fixed now: with `tail`, every record that is appended after the answer is
        delivered.

        A webhook that is given no `secret` has one made. The 201 shows it, and no later answer does.
        `"****"`, as GET shows it, stands for the secret that there is.
      parameters:
        - name: If-None-Match
          in: header
          description: "`*`: create only."
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: false
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SubscriptionSettings" }
            examples:
              pull:
                value:
                  { stream: orders, start: earliest, ordering: key, ack_deadline: 30s,
                    max_in_flight: 1000, max_deliveries: 16, backoff: [1s, 5s, 30s],
                    dead_letter: { stream: orders.dead }, delivery: { type: pull } }
              webhook:
                value:
                  { stream: orders, delivery: { type: webhook, url: "https://svc.example/hook",
                    format: record, concurrency: 8, headers: { x-env: prod } } }
      responses:
        "200":
          description: It exists and is so.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "201":
          description: It was made.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The subscription's path.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getSubscription
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Shows the subscription.
      description: |
        The `ETag` is that of its settings: it goes with `If-Match` on PATCH and DELETE. What is shown
        beside them changes without it, so this never answers 304.
      responses:
        "200":
          description: The subscription.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeSubscription
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Changes the subscription by a JSON merge patch (RFC 7396).
      description: |
        `stream`, `start` and `ordering` are fixed: another value is 409 `fixed_field`. `dead_letter`
        given as null drops what cannot be delivered; `rate_limit` and `disable_after` given as null
        mean no limit and never; one of the webhook's `headers` given as null is removed, and one that is
        shown as `"****"`, because its name says that it lets somebody in, stays when it is sent so.
        What is delivered already keeps its deadline.

        The way of delivery may change: what was acknowledged stays so. A subscription that becomes a
        webhook needs a `url`; the answer shows its secret if one was made. Another `secret` takes the
        place of all there are; `secrets:rotate` keeps the old one for a while.
      parameters:
        - $ref: "#/components/parameters/ifMatchSubscription"
      requestBody:
        required: false
        content:
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/SubscriptionPatch" }
            example: { ack_deadline: 60s, dead_letter: null }
          application/json:
            schema: { $ref: "#/components/schemas/SubscriptionPatch" }
            example: { delivery: { concurrency: 16, headers: { x-env: null } } }
      responses:
        "200":
          description: The subscription as it is now.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteSubscription
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Deletes the subscription and its place; the records stay.
      description: |
        One made again under the name has a new `incarnation` and begins where its own `start` says.
      parameters:
        - $ref: "#/components/parameters/ifMatchSubscription"
      responses:
        "204": { description: It is gone. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/secrets:rotate:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: rotateSecret
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Signs the webhook with a new secret, and for a while with the old one too.
      description: |
        Both sign each delivery, the new one first, so that receivers may change over at any time: until
        `expire_after` is over, or without it until the next rotation. A third, older one is forgotten.
        On a subscription that is no webhook this is 409 `wrong_delivery`. The secret that is the newest
        already changes nothing, so that a request with a secret may be repeated.
      parameters:
        - $ref: "#/components/parameters/ifMatchSubscription"
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                secret:
                  description: Made if it is absent.
                  $ref: "#/components/schemas/Secret"
                expire_after:
                  description: How long the old one goes on signing, at most 365d.
                  $ref: "#/components/schemas/DurationOrZero"
            example: { expire_after: 24h }
      responses:
        "200":
          description: The new secret; no later answer shows it.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema:
                type: object
                required: [secret, created_at, previous]
                additionalProperties: false
                properties:
                  secret: { $ref: "#/components/schemas/Secret" }
                  created_at: { $ref: "#/components/schemas/Time" }
                  previous:
                    description: The old one, if it still signs.
                    anyOf:
                      - type: "null"
                      - type: object
                        required: [created_at, expires_at]
                        additionalProperties: false
                        properties:
                          created_at: { $ref: "#/components/schemas/Time" }
                          expires_at:
                            description: null is until the next rotation.
                            anyOf:
                              - { $ref: "#/components/schemas/Time" }
                              - { type: "null" }
              example:
                { secret: "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
                  created_at: "2026-02-01T00:00:00.000Z",
                  previous: { created_at: "2026-01-01T00:00:00.000Z", expires_at: null } }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:test:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: testWebhook
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Sends the webhook's endpoint a signed test event now, and answers with what came back.
      description: |
        Also while the subscription is paused or disabled. The event's type is `millrace.test`, its data
        `{"test":true,"subscription":"…"}`. The answer is 200 whatever the endpoint said, once that is known:
        `status` tells. Not for a subscription that is no webhook: 409 `wrong_delivery`.
      responses:
        "200":
          description: What came of it.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Attempt" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/attempts:
    parameters:
      - $ref: "#/components/parameters/subscription"
    get:
      operationId: listAttempts
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: The webhook's last attempts, newest first.
      description: |
        Kept in memory since the server's start: the last 100 that succeeded and the last 400 that failed, at most
        128 KiB of each. `/metrics` counts them all.
      parameters:
        - name: status
          in: query
          description: Only those.
          schema: { enum: [succeeded, failed] }
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of attempts.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Attempt" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/attempts/{attempt}:resend:
    parameters:
      - $ref: "#/components/parameters/subscription"
      - name: attempt
        in: path
        required: true
        description: The `id` of one that is still in the list.
        schema: { type: string, minLength: 1, maxLength: 64 }
    post:
      operationId: resendAttempt
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Sends an attempt's message again now, and answers with what came back.
      description: |
        The same records under the same `webhook-id`, signed anew, whatever the state of the subscription and of the
        circuit, and without regard to order. It settles nothing: a record that waits for its next attempt still gets it.
      responses:
        "200":
          description: What came of it.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Attempt" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:pull:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: pull
      security: [{ token: [subscriptions:consume] }]
      tags: [consuming]
      summary: Takes messages to work on, waiting for the first if asked to.
      description: |
        Each message is one consumer's until its `deadline`; until then it is to be settled (`:ack`),
        else it is delivered again. A pull brings what there is, up to `max_messages`, `max_bytes` and
        what the consumer may have in flight; with none there, it waits for `wait` and then answers
        with an empty list. The messages of a client that goes away before its answer go back at once,
        as if they had not been delivered.
      requestBody:
        required: false
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Pull" }
            example: { max_messages: 100, wait: 20s, consumer: w1 }
      responses:
        "200":
          description: The messages, in their order.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Pulled" }
              example:
                messages:
                  - ack_id: aAMIIAQfGqg
                    delivery: 1
                    deadline: "2026-01-01T00:00:30.000Z"
                    record: { shard: 0, offset: "1044", timestamp: "2026-01-01T00:00:00.000Z",
                              key: u1, value: { total: 12.5 } }
                backlog: { records: "123", oldest_age: 3s }
                state: active
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:ack:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: settle
      security: [{ token: [subscriptions:consume] }]
      tags: [consuming]
      summary: Says what became of messages.
      description: |
        `ack`: done, never again. `nak`: not done; delivered again after `delay`, or the subscription's
        `backoff`. `extend`: still at it; the new deadline is `by` from now. `term`: not to be done at
        all; to the dead letters at once. At most 10,000 in a request.

        The answer comes when all of it is durable, and tells of each in the order ack, nak, extend,
        term: `ok`, or `stale` when that delivery was over before (settled, its deadline passed, taken
        back, or from before a restart, seek or replay); then nothing was done about it. An `ack_id`
        that is damaged or of another subscription is 400 `bad_ack_id` with its `pointer`, and nothing
        of the request is applied.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Settlement" }
            example:
              ack: [aAMIIAQfGqg]
              nak: [{ ack_id: aAMMIAQfhxA, delay: 5s }]
              extend: [{ ack_id: aAMQIAQcWnQ, by: 60s }]
              term: [{ ack_id: aAMUIAQcn2A, reason: not an order }]
      responses:
        "200":
          description: What became of each.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Settled" }
              example:
                results:
                  - { ack_id: aAMIIAQfGqg, status: ok }
                  - { ack_id: aAMMIAQfhxA, status: stale }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "413": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/messages:
    parameters:
      - $ref: "#/components/parameters/subscription"
    get:
      operationId: streamMessages
      security: [{ token: [subscriptions:consume] }]
      tags: [consuming]
      summary: Messages as server-sent events, for consumers that listen.
      description: |
        `event: open` first; then an `event: message` for each message, with the data that `:pull`
        gives, as there is room in this connection's share; `: hb` after 15 s of silence. Messages are
        settled by `:ack`. What is not settled when the connection closes is given back at once, as by
        `nak`: others get it after the subscription's `backoff`, at once if that is `[]`. A client that
        reads slowly is given no more until it has read on.

        Events have no ids: where the subscription stands is kept here. `event: problem` tells of a
        trouble that passes, with `retry:`; `event: end`, that the subscription or its stream was
        deleted, or delivers in another way now.
      parameters:
        - name: consumer
          in: query
          description: A name for `consumers`.
          schema: { $ref: "#/components/schemas/ConsumerName" }
          example: tab-7
        - name: max_in_flight
          in: query
          description: |
            What this connection may have in flight; a fair share of the subscription's unless told.
          schema: { type: integer, minimum: 1, maximum: 1000000 }
          example: 10
      responses:
        "200":
          description: Events until the client closes.
          content:
            text/event-stream:
              schema: { $ref: "#/components/schemas/MessageEvent" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/consumers:
    parameters:
      - $ref: "#/components/parameters/subscription"
    get:
      operationId: listConsumers
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Who consumes now, or did within the last minute.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of consumers.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Consumer" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/in_flight:
    parameters:
      - $ref: "#/components/parameters/subscription"
    get:
      operationId: listInFlight
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }]
      tags: [consuming]
      summary: The messages that were delivered and not settled, by shard and offset.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of them.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/InFlight" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/dead_letters:
    parameters:
      - $ref: "#/components/parameters/subscription"
    get:
      operationId: listDeadLetters
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }]
      tags: [consuming]
      summary: The records that were given up, the last thousand, in the order in which they were.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of them.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/GivenUp" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/dead_letters:replay:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: replayDeadLetters
      security: [{ token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Delivers the records that were given up once more.
      description: >-
        As `:replay` with `only` as `failed`; from the earliest to the tail unless told. The last 100,000
        stretches of such records are remembered.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                from: { $ref: "#/components/schemas/SeekPlace" }
                to: { $ref: "#/components/schemas/SeekPlace" }
            example: { from: "@2026-01-01T00:00:00Z" }
      responses: &replay
        "202":
          description: It has begun; `GET /v1/subscriptions/{subscription}` shows how far it is.
          headers:
            Location:
              description: The subscription's path.
              schema: { type: string }
          content:
            application/json:
              schema:
                type: object
                required: [items]
                additionalProperties: false
                properties:
                  items:
                    description: One for each shard that has something to deliver again.
                    type: array
                    items: { $ref: "#/components/schemas/Replay" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:replay:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: replay
      security: [{ token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Delivers records again, beside whatever goes on.
      description: |
        Those from `from` up to `to` (the tail unless told), all of them or only those that were given
        up. With offsets, only the shards named are replayed. Records of one key keep their order
        within the replay, and wait for one another across it and what is new.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [from]
              additionalProperties: false
              properties:
                from: { $ref: "#/components/schemas/SeekPlace" }
                to: { $ref: "#/components/schemas/SeekPlace" }
                only: { enum: [all, failed], default: all }
            example: { from: "@2026-01-01T00:00:00Z", to: "@2026-01-02T00:00:00Z", only: failed }
      responses: *replay

  /v1/subscriptions/{subscription}:seek:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: seek
      security: [{ token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Sends the subscription elsewhere, back or ahead.
      description: |
        From then on it delivers from there, and every `ack_id` from before is `stale`. With offsets,
        shards that are not named stay where they are.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [to]
              additionalProperties: false
              properties:
                to: { $ref: "#/components/schemas/SeekPlace" }
            examples:
              beginning: { value: { to: earliest } }
              time: { value: { to: "@2026-01-01T00:00:00Z" } }
              offsets: { value: { to: { "0": "120", "3": "77" } } }
      responses:
        "200":
          description: Where each shard goes on from.
          content:
            application/json:
              schema:
                type: object
                required: [items]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [shard, offset]
                      additionalProperties: false
                      properties:
                        shard: { type: integer, minimum: 0 }
                        offset: { $ref: "#/components/schemas/Offset" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:pause:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: pause
      security: [{ token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Stops delivering; what is in flight may still be settled.
      responses: &state
        "200":
          description: The subscription as it is now.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:resume:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: resume
      security: [{ token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Delivers again, after a pause or after the server disabled it.
      responses: *state

  /v1/connector_types:
    get:
      operationId: listConnectorTypes
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Lists the connector types that may run here, by name.
      description: |
        The operator registers them, a file each in the directory that `--connectors` names. A client never names a
        program.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Only types whose names begin so.
          schema: { type: string }
          example: source-
      responses:
        "200":
          description: A page of types.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/ConnectorType" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connector_types/{type}:
    parameters:
      - $ref: "#/components/parameters/connectorType"
    get:
      operationId: getConnectorType
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Shows the type, with the specification that its program gives.
      description: |
        `spec.connectionSpecification` is the JSON Schema of `config`; what it marks `airbyte_secret` is never shown. The
        program is asked once; one that does not answer is 502 `connector_program_failed`.
      responses:
        "200":
          description: The type.
          content:
            application/json:
              schema:
                allOf: [{ $ref: "#/components/schemas/ConnectorType" }]
                required: [spec]
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connector_types/{type}:check:
    parameters:
      - $ref: "#/components/parameters/connectorType"
    post:
      operationId: checkConfiguration
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Asks the type's program whether it can work with a configuration.
      description: Answers 200 whatever it says. Some programs take half a minute to find that nobody listens.
      requestBody: &configuration
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                config: { $ref: "#/components/schemas/ConnectorConfig" }
            example: { config: { count: 100 } }
      responses:
        "200":
          description: What it said.
          content:
            application/json:
              schema:
                type: object
                required: [status, message]
                additionalProperties: false
                properties:
                  status: { enum: [succeeded, failed] }
                  message: { description: Why it failed., type: [string, "null"] }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connector_types/{type}:discover:
    parameters:
      - $ref: "#/components/parameters/connectorType"
    post:
      operationId: discoverStreams
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Asks a source which streams it has with a configuration.
      description: |
        The streams are as the source describes them: name, JSON Schema, sync modes. A configuration that does not work is
        422 `connector_refused`.
      requestBody: *configuration
      responses:
        "200":
          description: The streams.
          content:
            application/json:
              schema:
                type: object
                required: [streams]
                additionalProperties: false
                properties:
                  streams: { type: array, items: { type: object } }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connectors:
    get:
      operationId: listConnectors
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Lists connectors by name, with how they are doing.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Only connectors whose names begin so.
          schema: { type: string }
          example: items
      responses:
        "200":
          description: A page of connectors, in name order.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Connector" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connectors/{connector}:
    parameters:
      - $ref: "#/components/parameters/connector"
    put:
      operationId: ensureConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Makes the connector, or makes sure that it is so already.
      description: |
        A source has `streams`, a destination has one `stream`; the streams must exist. If the connector exists, only the
        fields given are compared: `exists_differently` (409) says which differ. `If-None-Match: *` makes it only.

        It begins at once: its program says whether the configuration works, then it runs. `GET` tells how that went.
      parameters:
        - name: If-None-Match
          in: header
          description: "`*`: create only."
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: false
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ConnectorSettings" }
            examples:
              source:
                value:
                  { type: source-faker, config: { count: 100 }, streams: [{ name: users, stream: users }],
                    schedule: once }
              destination:
                value:
                  { type: destination-postgres, config: { host: db.example, database: shop, username: m },
                    stream: orders, mode: append_dedup, primary_key: [[id]] }
      responses:
        "200":
          description: It exists and is so.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Connector" }
        "201":
          description: It was made.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The connector's path.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Connector" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Shows what the connector is to do, and how it is doing.
      description: Figures count since the server's start. Secrets are `"****"`.
      responses: &shownConnector
        "200":
          description: The connector.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Connector" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Changes the connector by a JSON merge patch (RFC 7396).
      description: |
        `config` is merged, too; a secret given as `"****"` stays. `streams` is replaced whole. `type` is fixed. Where the
        change matters to it, the run that there is ends and another begins from the last checkpoint.
      parameters:
        - $ref: "#/components/parameters/ifMatchConnector"
      requestBody:
        required: false
        content:
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/ConnectorSettings" }
            example: { config: { count: 200 } }
          application/json:
            schema: { $ref: "#/components/schemas/ConnectorSettings" }
            example: { schedule: every 1h }
      responses:
        "200":
          description: The connector as it is now.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Connector" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Deletes the connector, its checkpoints and its logs; the records stay.
      description: Its program is told to end, and ended after ten seconds.
      parameters:
        - $ref: "#/components/parameters/ifMatchConnector"
      responses:
        "204": { description: It is gone. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connectors/{connector}:pause:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: pauseConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Ends the run that there is and begins none.
      description: "What was reached stays: `:resume` goes on from there."
      responses: *shownConnector

  /v1/connectors/{connector}:resume:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: resumeConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Lets the connector run again, from where it was.
      responses: *shownConnector

  /v1/connectors/{connector}:restart:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: restartConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Begins a new run now, whatever the schedule or the last failure says.
      responses: *shownConnector

  /v1/connectors/{connector}:reset:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: resetConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Forgets the connector's checkpoints and begins a new run from the beginning.
      description: "Records that are in streams or destinations already stay, and come again."
      responses: *shownConnector

  /v1/connectors/{connector}/state:
    parameters:
      - $ref: "#/components/parameters/connector"
    get:
      operationId: getCheckpoint
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Shows where the connector goes on from.
      responses:
        "200":
          description: The checkpoint.
          content:
            application/json:
              schema:
                type: object
                required: [checkpoint]
                additionalProperties: false
                properties:
                  checkpoint:
                    description: A source's states as it gave them, a destination's offsets and columns; null before the first.
                    anyOf:
                      - { type: array, items: { type: object } }
                      - { type: object }
                      - { type: "null" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connectors/{connector}/logs:
    parameters:
      - $ref: "#/components/parameters/connector"
    get:
      operationId: readLogs
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Reads the connector's log, or follows it.
      description: |
        As `readShard`: a log is a stream of one shard, kept for seven days and up to 16 MiB. A line is a record whose value
        is `{"level":"info","message":"…"}`. `?from=-100` gives the last hundred, `?from=tail&live=ndjson` those to come.
        Secrets are left out.
      parameters: *read
      responses: *page

  /v1/cluster:
    get:
      operationId: getCluster
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Shows the cluster as this node sees it.
      description: |
        A server alone answers too: it is one node, which owns everything. Views of two nodes may differ for some seconds.
      responses:
        "200":
          description: The cluster.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Cluster" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/nodes:
    get:
      operationId: listNodes
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Lists the nodes by name, with what each serves; those that died or left in the last three days too.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of nodes.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Node" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/nodes/{node}:drain:
    parameters:
      - $ref: "#/components/parameters/node"
    post:
      operationId: drainNode
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Has the node give away all that it serves, and take nothing new.
      description: |
        Any node may be asked. The answer comes once the node knows; `shards` and its like fall to 0 as others take over. It
        answers requests as before, by the others. That lasts until `:resume` or its next start. 409 `last_node` if nobody else
        could take over.
      responses: &node
        "200":
          description: The node.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Node" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "503": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/nodes/{node}:resume:
    parameters:
      - $ref: "#/components/parameters/node"
    post:
      operationId: resumeNode
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Has a node that was draining take its part again.
      responses: *node

  /v1/cluster/events:
    get:
      operationId: followCluster
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Tells what happens among the nodes, as server-sent events.
      description: |
        `open` comes first, then what happens from now on. With `Last-Event-ID`, what was missed comes before: the last thousand
        events are kept, and `gap` tells how many are not. The events of a node are its own: another node's ids, or those
        of its life before, bring all that it has.
      parameters:
        - name: Last-Event-ID
          in: header
          description: The last event that was seen.
          schema: { type: string }
          example: 1767225600000-42
      responses:
        "200":
          description: Events until the client closes.
          content:
            text/event-stream:
              schema: { $ref: "#/components/schemas/ClusterEvent" }
        "204": { description: This server is alone; nothing will ever happen among its nodes. }
        "400": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tokens:
    get:
      operationId: listTokens
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Lists tokens by name, without their secrets.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Only tokens whose names begin so.
          schema: { type: string }
          example: ci-
      responses:
        "200":
          description: A page of tokens, in name order.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                additionalProperties: false
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Token" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tokens/{token}:
    parameters:
      - $ref: "#/components/parameters/token"
    put:
      operationId: ensureToken
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Makes a token, or makes sure that it is so already.
      description: |
        The answer to the request that makes it is the only one with its `secret`. If it exists, the fields
        given are compared, as with streams. Until the first token is made nobody is asked who they are; from
        then on everybody is. So the first one has the scope `admin`.
      parameters:
        - name: If-None-Match
          in: header
          description: "`*`: create only."
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: false
        content:
          application/json:
            schema: { $ref: "#/components/schemas/TokenSettings" }
            example:
              { scopes: ["streams:append:orders.*"], expires_at: "2030-01-01T00:00:00Z",
                limits: { requests_per_second: 100, bytes_per_second: "1MiB" } }
      responses:
        "200":
          description: It exists and is so.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "201":
          description: It was made.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The token's path.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getToken
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Shows the token, without its secrets.
      responses:
        "200":
          description: The token.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeToken
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Changes what the token may do, by a JSON merge patch (RFC 7396).
      description: Its secrets stay. It counts within a second, at every node and for open streams too.
      parameters:
        - $ref: "#/components/parameters/ifMatchToken"
      requestBody:
        required: false
        content:
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/TokenPatch" }
            example: { scopes: ["streams:read:orders.*"] }
          application/json:
            schema: { $ref: "#/components/schemas/TokenPatch" }
            example: { expires_at: null }
      responses:
        "200":
          description: The token as it is now.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteToken
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Revokes the token.
      description: |
        Within a second it is refused at every node, and what was opened with it ends. The last token with the
        scope `admin` stays (409 `last_admin`) unless `force=true` says otherwise. Once there is no token at
        all, a server that only its own machine reaches asks nobody who they are any more.
      parameters:
        - $ref: "#/components/parameters/ifMatchToken"
        - name: force
          in: query
          description: Revoke it even if nobody is left who may make others.
          schema: { type: boolean, default: false }
      responses:
        "204": { description: It is gone. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tokens/{token}/secrets:rotate:
    parameters:
      - $ref: "#/components/parameters/token"
    post:
      operationId: rotateToken
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Gives the token a new secret; for a while the old one holds, too.
      parameters:
        - $ref: "#/components/parameters/ifMatchToken"
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                expire_after:
                  description: How long the old one goes on, at most 365d; without it 24h.
                  $ref: "#/components/schemas/DurationOrZero"
            example: { expire_after: 1h }
      responses:
        "200":
          description: The token with its new secret; no later answer shows it.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tickets:
    post:
      operationId: makeTicket
      security: [{ token: ["streams:read"] }]
      tags: [tokens]
      summary: Lets a page's EventSource, which cannot send headers, read one stream.
      description: |
        A service asks for it with its own token, and gives the `url` to its page. It opens one connection; after that it
        is good for a day with a `Last-Event-ID` that came under it, which browsers send when they come back. It ends
        with the token that it was made with. Pages of another origin need that in `cors-origins`.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [path]
              additionalProperties: false
              properties:
                path:
                  description: Of the records to read, of a stream or one shard, without a query.
                  type: string
                  pattern: "^/v1/streams/([A-Za-z0-9][A-Za-z0-9._~-]{0,254}|_audit)(/shards/[0-9]+)?/records$"
                ttl:
                  description: Until when it must be used, 1s to 10m; without it 60s.
                  $ref: "#/components/schemas/Duration"
            example: { path: /v1/streams/orders/records, ttl: 60s }
      responses:
        "201":
          description: The ticket.
          content:
            application/json:
              schema:
                type: object
                required: [ticket, url, expires_at]
                additionalProperties: false
                properties:
                  ticket: { type: string }
                  url: { description: The path with the ticket; a query may go on behind it with `&`., type: string }
                  expires_at: { $ref: "#/components/schemas/Time" }
        "400": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console/session:
    put:
      operationId: signIn
      security: [{ token: [] }]
      tags: [tokens]
      summary: Signs a browser in to the console.
      description: |
        From then on a cookie stands for the token, for twelve hours at most. It counts for requests of this very origin
        only, where browsers say so (`Sec-Fetch-Site`): over TLS, and on localhost.
      responses:
        "204":
          description: The cookie is set.
          headers: &session
            Set-Cookie: { description: The session., schema: { type: string } }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: signOut
      security: []
      tags: [tokens]
      summary: Signs the browser out of the console.
      responses:
        "204":
          description: The cookie is gone.
          headers: *session
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /livez:
    get:
      operationId: livez
      security: []
      tags: [operation]
      summary: Whether the process runs.
      responses:
        "200":
          description: Yes.
          content:
            application/json:
              schema:
                type: object
                required: [status]
                additionalProperties: false
                properties: { status: { const: ok } }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /readyz:
    get:
      operationId: readyz
      security: []
      tags: [operation]
      summary: Whether an append can be taken now.
      responses:
        "200":
          description: Yes.
          content:
            application/json:
              schema:
                type: object
                required: [status]
                additionalProperties: false
                properties:
                  status: { const: ok }
                  warnings:
                    description: |
                      What somebody should see to before it keeps appends from being taken, such as checkpoints that go on
                      failing; for people. Only there if there is something.
                    type: array
                    minItems: 1
                    items: { type: string }
        "400": { $ref: "#/components/responses/Problem" }
        "503":
          description: No; `detail` gives the reason (`not_ready`).
          content:
            application/problem+json:
              schema: { $ref: "#/components/schemas/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /metrics:
    get:
      operationId: metrics
      security: [{ token: [metrics:read] }]
      tags: [operation]
      summary: Counters and gauges for Prometheus.
      responses:
        "200":
          description: Text exposition format 0.0.4.
          content:
            text/plain:
              schema: { type: string }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/backup:
    get:
      operationId: takeBackup
      security: [{ token: [admin] }]
      tags: [operation]
      summary: Take a backup of the whole server.
      description: |
        A `tar` archive of the server at one moment, while it goes on: every record that was acknowledged before the
        request is in it, with streams, subscriptions and what they have settled, connectors and tokens. `tar x` makes a
        data directory of it, `millrace restore` does so with checks. It holds secrets: keep it like a key.

        An answer that breaks off is no backup. One is taken at a time. A node of a cluster keeps no records, and
        answers `kept_elsewhere`.
      responses:
        "200":
          description: The archive.
          headers:
            Content-Disposition:
              description: A name with the time.
              schema: { type: string }
          content:
            application/x-tar:
              schema: { type: string, contentMediaType: application/x-tar }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /openapi.yaml:
    get:
      operationId: openapi
      security: []
      tags: [operation]
      summary: This document.
      responses:
        "200":
          description: OpenAPI 3.1, in YAML.
          content:
            application/yaml:
              schema: { type: object }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /docs:
    get:
      operationId: docs
      security: []
      tags: [operation]
      summary: This document as a page for people.
      responses:
        "200": &html
          description: The page.
          content:
            text/html:
              schema: { type: string }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /:
    get:
      operationId: home
      security: []
      tags: [operation]
      summary: The console's page, for whoever opens the server's address in a browser.
      responses:
        "200": *html
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console:
    get:
      operationId: console
      security: []
      tags: [operation]
      summary: A page that shows a stream live in a browser.
      description: A query is the page's own affair.
      responses:
        "200": *html
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console/tail.html:
    get:
      operationId: tailPage
      security: []
      tags: [operation]
      summary: The same page, under its file's name.
      responses:
        "200": *html
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: |
        A token of `/v1/tokens`, needed once there is one; or a JWT that somebody has signed whom the operator trusts.
        Beside an operation stands the scope that it takes; one of several is enough, and `admin` covers all. Where the
        path names a stream or a subscription the scope does, too: `streams:read:orders`, or `streams:read:orders.*` for
        all whose names begin so.
  parameters:
    token:
      name: token
      in: path
      required: true
      description: A token's name.
      schema: { $ref: "#/components/schemas/Name" }
      example: ci
    ifMatchToken:
      name: If-Match
      in: header
      description: The ETag that the token must still have, else 412 `revision_mismatch`.
      schema: { type: string }
    stream:
      name: stream
      in: path
      required: true
      description: A stream's name.
      schema: { $ref: "#/components/schemas/StreamName" }
      example: orders
    subscription:
      name: subscription
      in: path
      required: true
      description: A subscription's name.
      schema: { $ref: "#/components/schemas/Name" }
      example: billing
    connector:
      name: connector
      in: path
      required: true
      description: A connector's name.
      schema: { $ref: "#/components/schemas/Name" }
      example: items
    node:
      name: node
      in: path
      required: true
      description: A node's name.
      schema: { $ref: "#/components/schemas/Name" }
      example: n1
    connectorType:
      name: type
      in: path
      required: true
      description: A connector type's name.
      schema: { $ref: "#/components/schemas/Name" }
      example: source-faker
    ifMatchConnector:
      name: If-Match
      in: header
      description: "Only if the connector's ETag is still this; else 412 `revision_mismatch`."
      schema: { type: string }
    shard:
      name: shard
      in: path
      required: true
      description: A shard's index, from 0.
      schema: { type: integer, minimum: 0, maximum: 1023 }
      example: 0
    pageSize:
      name: page_size
      in: query
      schema: { type: integer, minimum: 1, maximum: 1000, default: 100 }
    pageToken:
      name: page_token
      in: query
      description: The `next_page_token` of the page before; damaged, it is 400 `bad_page_token`.
      schema: { type: string }
    ifNoneMatch:
      name: If-None-Match
      in: header
      description: ETags; 304 if one of them is the current one.
      schema: { type: string }
    ifMatchStream:
      name: If-Match
      in: header
      description: The ETag that the stream must still have, else 412 `revision_mismatch`.
      schema: { type: string }
    ifMatchSubscription:
      name: If-Match
      in: header
      description: The ETag that the subscription must still have, else 412 `revision_mismatch`.
      schema: { type: string }
    ifMatchTail:
      name: If-Match
      in: header
      description: The tail, in quotes, that the shard must be at, else 412 `tail_moved` with `tail`.
      schema: { type: string, pattern: '^"(0|[1-9][0-9]{0,18})"$' }
      example: '"1044"'
    keyPointer:
      name: key_pointer
      in: query
      description: |
        With JSON and NDJSON: the JSON pointer (RFC 6901) of each record's key within its value. A
        string's text is the key, or a number, `true` or `false` as it is written. A record without
        one is 400 `key_not_found`, and nothing is appended.
      schema: { type: string, pattern: "^(/([^/~]|~[01])*)*$" }
      example: /user/id
    stream_:
      name: stream
      in: query
      description: |
        Lines are appended while they arrive, and their number and size have no limit (see `uploadToStream`). `PUT` always
        does so, `POST` if this is `true`.
      schema: { type: boolean }
    split:
      name: split
      in: query
      description: With a JSON array, each of its elements is a record.
      schema: { type: boolean, default: false }
    from:
      name: from
      in: query
      description: |
        `earliest`, `tail`, `@TIME`, or `-100` for the last hundred of each shard; for one shard also an offset. An
        offset below `earliest` is 410 `trimmed`, one above the tail 416 `beyond_tail`.
      schema: { type: string, default: earliest }
    cursor:
      name: cursor
      in: query
      description: |
        Where an earlier answer stopped. Damaged, it is 400 `bad_cursor`; of a stream since deleted and
        made again, 410 `stream_replaced`.
      schema: { type: string }
    limit:
      name: limit
      in: query
      description: |
        Records in the answer; a live one ends after so many. A page of JSON holds 1000 and 1 MiB unless
        told. NDJSON and octet-stream go on to the tail in one answer, unless `limit`, `max_bytes` or
        `wait` makes a page of them, with the same two bounds.
      schema: { type: integer, minimum: 1, maximum: 10000 }
    maxBytes:
      name: max_bytes
      in: query
      description: |
        About how large a page may become (see `limit`); at least one record is given. Not with live
        answers.
      schema: { type: integer, minimum: 1, maximum: 16777216 }
    wait:
      name: wait
      in: query
      description: |
        Hold the answer for so long, at most 60s, while there is nothing. Not with live answers, which
        wait for ever.
      schema: { type: string, pattern: "^[0-9]{1,9}(ms|s|m)$" }
    key:
      name: key
      in: query
      description: Only records with this key.
      schema: { type: string }
    until:
      name: until
      in: query
      description: Stop before this `@TIME`, or for one shard this offset.
      schema: { type: string }
    incarnation:
      name: incarnation
      in: query
      description: |
        The stream's incarnation: 410 `stream_replaced` if it is another now, and a page below the tail
        may then be cached for ever.
      schema: { $ref: "#/components/schemas/UInt64" }
    live:
      name: live
      in: query
      description: Go on without end, as server-sent events or NDJSON.
      schema: { enum: [sse, ndjson] }
    event:
      name: event
      in: query
      description: "Server-sent events: the name of the events that carry records."
      schema: { enum: [record, message], default: record }
    batch:
      name: batch
      in: query
      description: "Server-sent events: several records in one event, as an array."
      schema: { type: boolean, default: false }
    lastEventID:
      name: Last-Event-ID
      in: header
      description: The cursor of the last event seen, as browsers send it.
      schema: { type: string }
    lastEventIDInQuery:
      name: lastEventId
      in: query
      description: The same, from replacements of `EventSource` that cannot set headers.
      schema: { type: string }
    ticket:
      name: ticket
      in: query
      description: Of `POST /v1/tickets`, in place of a token.
      schema: { type: string }
    recordKey:
      name: Record-Key
      in: header
      description: The key of a single record.
      schema: { type: string }
      example: u1
    recordHeader:
      name: Record-Header-NAME
      in: header
      description: |
        With a single record: its header `NAME`, in lower case. There may be several, each of another
        name. The request's own `traceparent` (W3C Trace Context) becomes the record's unless it brings
        one, and webhooks pass it on.
      schema: { type: string }
    producerID:
      name: Producer-Id
      in: header
      description: |
        Who appends, for exactly once; comes with `Producer-Epoch` and `Producer-Seq`. Each shard
        remembers a producer's epoch and its last five sequences with a digest of the request: body,
        content type, key and headers. Up to five requests may be under way at once, in any order: one
        that comes before others waits a moment for them, and is then 409 `sequence_gap` with
        `expected_seq`, to be sent again. The same again answers with the first offsets and
        `"duplicate":true`; the same sequence with another request is 422 `sequence_reused`; one too old to be told apart is 409 `sequence_too_old`; a lower
        epoch is 403 `stale_producer`.
      schema: { type: string, minLength: 1, maxLength: 255 }
    producerEpoch:
      name: Producer-Epoch
      in: header
      description: The producer's term; the highest seen wins.
      schema: { $ref: "#/components/schemas/UInt64" }
    producerSeq:
      name: Producer-Seq
      in: header
      description: The number of this request within the epoch.
      schema: { $ref: "#/components/schemas/UInt64" }
    idempotencyKey:
      name: Idempotency-Key
      in: header
      description: |
        One key stands for one request of the stream, whichever of its shards the records go to. The
        same request within ten minutes is not appended again: it answers with the first offsets and
        `"duplicate":true`. With another body, content type, record key, header, `key_pointer` or
        shard it is 422 `idempotency_mismatch`, while the first is in progress 409
        `idempotency_in_progress`, and 429 `idempotency_full` when the shard holds too many keys. A
        request that was refused with `applied: no` leaves its key free. It survives kill -9.
        With `stream=true` the same upload may be sent again for a day, and only what is missing is appended.
      schema: { type: string, minLength: 1, maxLength: 255 }
    contentEncoding:
      name: Content-Encoding
      in: header
      description: "`gzip`: limits hold for the inflated body."
      schema: { enum: [gzip, x-gzip, identity, ""] }

  headers:
    ETag:
      description: Changes with every change.
      schema: { type: string }

  responses:
    Problem:
      description: What went wrong, as RFC 9457 has it.
      headers:
        Retry-After:
          description: "With 429, 503 and 507: seconds after which to come back."
          schema: { type: integer }
        RateLimit-Policy:
          description: "The limits of whoever sent it, also on other answers: `\"requests\";q=100;w=1`."
          schema: { type: string }
        RateLimit:
          description: "What is left of them: `\"requests\";r=99;t=1`."
          schema: { type: string }
        Allow:
          description: "With 405: the methods that the path takes."
          schema: { type: string }
      content:
        application/problem+json:
          schema: { $ref: "#/components/schemas/Problem" }

  schemas:
    Name:
      type: string
      pattern: "^[A-Za-z0-9][A-Za-z0-9._~-]{0,254}$"
    StreamName:
      description: "`_audit` is the server's own: it can be neither made nor appended to."
      type: string
      pattern: "^([A-Za-z0-9][A-Za-z0-9._~-]{0,254}|_audit)$"
    UInt64:
      description: A 64-bit number in decimal.
      type: string
      pattern: "^(0|[1-9][0-9]{0,19})$"
      examples: ["1044"]
    Offset:
      description: A record's place in its shard.
      type: string
      pattern: "^(0|[1-9][0-9]{0,18})$"
      examples: ["1044"]
    Time:
      description: RFC 3339 in UTC with milliseconds.
      type: string
      format: date-time
      examples: ["2026-01-01T00:00:00.000Z"]
    AtTime:
      description: "`@` and a time."
      type: string
      pattern: "^@[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\\.[0-9]{1,3})?Z$"
      examples: ["@2026-01-01T00:00:00Z"]
    Duration:
      description: A whole number and a unit.
      type: string
      pattern: "^[1-9][0-9]{0,9}(ms|s|m|h|d)$"
      examples: ["7d"]
    DurationOrZero:
      description: A whole number and a unit.
      type: string
      pattern: "^(0|[1-9][0-9]{0,9})(ms|s|m|h|d)$"
      examples: [0s]
    NextPageToken:
      description: The next page's `page_token`; empty on the last page.
      type: string
    Retention:
      description: How long records are kept; whichever ends first.
      type: object
      additionalProperties: false
      properties:
        age:
          description: 7d unless told; null keeps for ever.
          anyOf:
            - { $ref: "#/components/schemas/Duration" }
            - { type: "null" }
        bytes:
          description: Of the whole stream, shared by its shards; null, the default, is no limit.
          anyOf:
            - { type: string, pattern: "^([1-9][0-9]{0,17}|[1-8][0-9]{18}|[1-9][0-9]{0,8}(KiB|MiB|GiB))$" }
            - { type: "null" }
    CountLimit:
      description: null, the default, is no limit.
      anyOf: [{ type: integer, minimum: 1, maximum: 1000000000 }, { type: "null" }]
    BytesLimit:
      description: null, the default, is no limit.
      anyOf:
        - { type: string, pattern: "^([1-9][0-9]{0,17}|[1-8][0-9]{18}|[1-9][0-9]{0,8}(KiB|MiB|GiB))$" }
        - { type: "null" }
    TokenLimits:
      description: |
        What its holder may use. Rates and live connections count at each node by itself, with tickets and the console's
        session made from the token; nobody else's requests are any the slower for them.
      type: object
      additionalProperties: false
      properties:
        requests_per_second:
          description: As many may come at once after a quiet second. Refused ones do not count.
          $ref: "#/components/schemas/CountLimit"
        bytes_per_second:
          description: |
            Of the bodies that it sends, and as many of those that it gets. A body or answer larger than that is taken, and
            the next ones wait for it; live answers come at this pace.
          $ref: "#/components/schemas/BytesLimit"
        live_connections:
          description: Event streams, live lines, and reads and pulls that wait.
          $ref: "#/components/schemas/CountLimit"
        streams:
          description: It makes none while it may manage so many, whoever made them.
          $ref: "#/components/schemas/CountLimit"
        stored_bytes:
          description: |
            What the streams that it may append to hold together, whoever filled them. Looked at once a second, in a cluster
            every ten.
          $ref: "#/components/schemas/BytesLimit"
      examples:
        - { requests_per_second: 100, bytes_per_second: "1048576", live_connections: 10, streams: 20,
            stored_bytes: "10737418240" }
    StreamLimits:
      description: Of appends over HTTP, whoever sends them. Rates count at each node by itself.
      type: object
      additionalProperties: false
      properties:
        requests_per_second: { $ref: "#/components/schemas/CountLimit" }
        bytes_per_second: { $ref: "#/components/schemas/BytesLimit" }
        stored_bytes:
          description: |
            Of all its shards. What would pass it is refused, where `retention.bytes` drops the oldest records. In a cluster
            the numbers may be a second old.
          $ref: "#/components/schemas/BytesLimit"
    LabelName:
      type: string
      pattern: "^[A-Za-z0-9][A-Za-z0-9._~-]{0,62}$"
    StreamSettings:
      type: object
      additionalProperties: false
      properties:
        shards: { type: integer, minimum: 1, maximum: 1024, default: 1 }
        retention: { $ref: "#/components/schemas/Retention" }
        limits: { $ref: "#/components/schemas/StreamLimits" }
        labels: &labels
          type: object
          maxProperties: 64
          propertyNames: { $ref: "#/components/schemas/LabelName" }
          additionalProperties: { type: string, maxLength: 255 }
    StreamPatch:
      type: object
      additionalProperties: false
      properties:
        shards: { type: integer, minimum: 1, maximum: 1024 }
        retention: { $ref: "#/components/schemas/Retention" }
        limits: { $ref: "#/components/schemas/StreamLimits" }
        labels: &labelsPatch
          type: object
          maxProperties: 64
          propertyNames: { $ref: "#/components/schemas/LabelName" }
          additionalProperties:
            anyOf:
              - { type: string, maxLength: 255 }
              - { type: "null" }
    Scope:
      type: string
      pattern: "^((streams:(read|append|manage)|subscriptions:(consume|manage)):([A-Za-z0-9][A-Za-z0-9._~-]{0,254}[*]?|[*])|streams:(read|manage):_audit|connectors:admin|cluster:admin|metrics:read|admin)$"
      examples: ["streams:read:orders.*", "subscriptions:consume:mailer", admin]
    Scopes:
      type: array
      minItems: 1
      maxItems: 64
      items: { $ref: "#/components/schemas/Scope" }
    TokenSettings:
      type: object
      required: [scopes]
      additionalProperties: false
      properties:
        scopes: { $ref: "#/components/schemas/Scopes" }
        expires_at: &tokenEnd
          description: From then on it is refused; null or absent is never.
          anyOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        labels: *labels
        limits: { $ref: "#/components/schemas/TokenLimits" }
    TokenPatch:
      type: object
      additionalProperties: false
      properties:
        scopes: { $ref: "#/components/schemas/Scopes" }
        expires_at: *tokenEnd
        labels: *labelsPatch
        limits: { $ref: "#/components/schemas/TokenLimits" }
    Token:
      type: object
      required: [id, scopes, expires_at, labels, created_at, secrets]
      additionalProperties: false
      properties:
        id: { $ref: "#/components/schemas/Name" }
        scopes: { $ref: "#/components/schemas/Scopes" }
        expires_at: *tokenEnd
        labels: { type: object, additionalProperties: { type: string } }
        limits:
          description: If it has any.
          $ref: "#/components/schemas/TokenLimits"
        created_at: { $ref: "#/components/schemas/Time" }
        secrets:
          description: Those that hold, the newest first.
          type: array
          items:
            type: object
            required: [created_at, expires_at]
            additionalProperties: false
            properties:
              created_at: { $ref: "#/components/schemas/Time" }
              expires_at: *tokenEnd
        secret:
          description: Of the token that this request made, or gave a new one. Only its hash is kept.
          type: string
          pattern: "^mr_[0-9a-z]{47}$"
    Stream:
      type: object
      required: [name, incarnation, shards, retention, labels, created_at]
      additionalProperties: false
      properties:
        name: { $ref: "#/components/schemas/StreamName" }
        incarnation:
          description: Differs from every other stream that had or will have this name.
          $ref: "#/components/schemas/UInt64"
        shards: { type: integer, minimum: 1, maximum: 1024 }
        retention:
          allOf: [ { $ref: "#/components/schemas/Retention" } ]
          required: [age, bytes]
        labels:
          type: object
          additionalProperties: { type: string }
        limits:
          description: If it has any.
          $ref: "#/components/schemas/StreamLimits"
        created_at: { $ref: "#/components/schemas/Time" }
      examples:
        - { name: orders, incarnation: "12", shards: 4, retention: { age: 7d, bytes: null },
            labels: { team: a }, created_at: "2026-01-01T00:00:00.000Z" }
    Shard:
      type: object
      required: [shard, key_range, earliest, tail, bytes, owner, epoch]
      additionalProperties: false
      properties:
        shard: { type: integer, minimum: 0 }
        key_range:
          description: The lowest and the highest key hash that belong here, in hexadecimal.
          type: array
          minItems: 2
          maxItems: 2
          items: { type: string, pattern: "^[0-9a-f]{16}$" }
        earliest:
          description: The first record kept.
          $ref: "#/components/schemas/Offset"
        tail:
          description: The next record's offset.
          $ref: "#/components/schemas/Offset"
        bytes:
          description: Of its records as stored.
          $ref: "#/components/schemas/UInt64"
        owner:
          description: The node that writes it; null while there is none.
          type: [string, "null"]
        epoch:
          description: The owner's term.
          $ref: "#/components/schemas/UInt64"
      examples:
        - { shard: 0, key_range: ["0000000000000000", "3fffffffffffffff"], earliest: "120",
            tail: "1044", bytes: "52311", owner: n1, epoch: "7" }
    Trimmed:
      type: object
      required: [shard, earliest]
      additionalProperties: false
      properties:
        shard: { type: integer, minimum: 0 }
        earliest: { $ref: "#/components/schemas/Offset" }
    DeadLetter:
      description: The stream that takes what could not be delivered; null, the default, drops it.
      anyOf:
        - type: object
          required: [stream]
          additionalProperties: false
          properties:
            stream: { $ref: "#/components/schemas/Name" }
        - { type: "null" }
    Secret:
      description: A key of Standard Webhooks, of 24 to 64 bytes.
      type: string
      pattern: "^whsec_[A-Za-z0-9+/]+={0,2}$"
      minLength: 38
      maxLength: 94
    HiddenSecret:
      description: The secret that there is.
      const: "****"
    SubscriptionSettings:
      type: object
      additionalProperties: false
      properties:
        stream: &sub_stream
          description: The stream that it reads; it must exist.
          $ref: "#/components/schemas/StreamName"
        start: &sub_start
          description: Where it begins.
          anyOf: &start
            - { enum: [earliest, tail] }
            - { $ref: "#/components/schemas/AtTime" }
          default: earliest
        ordering: &sub_ordering
          description: |
            `key`: a key's next record waits until those before it are settled; records without a key
            wait for nobody. `shard`: the same for a whole shard. `none`: nothing waits.
          enum: [key, shard, none]
          default: key
        ack_deadline: &sub_ack_deadline
          description: |
            After so long without an answer a record is delivered again; 100ms to 12h. Not for webhooks,
            as `max_deliveries` and `backoff`: their `timeout` and `retry` take the place of these.
          allOf: [ { $ref: "#/components/schemas/Duration" } ]
          default: 30s
        max_in_flight: &sub_max_in_flight
          description: Records delivered and not settled, of all consumers together.
          type: integer
          minimum: 1
          maximum: 1000000
          default: 1000
        max_deliveries: &sub_max_deliveries
          description: |
            After so many failed deliveries a record is buried. When several were out together and nothing
            was heard of them, none has failed: they come again, and from the second time on one by one.
          type: integer
          minimum: 1
          maximum: 1000
          default: 16
        backoff: &sub_backoff
          description: |
            How long a record waits after its first failure, its second, …; later ones wait as long as
            the last says. Each at most 7d; none is no wait.
          type: array
          maxItems: 32
          items: { $ref: "#/components/schemas/DurationOrZero" }
          default: [1s, 5s, 30s]
        dead_letter: &sub_dead_letter { $ref: "#/components/schemas/DeadLetter" }
        delivery:
          allOf: [ { $ref: "#/components/schemas/Delivery" } ]
          required: [type]
    SubscriptionPatch:
      type: object
      additionalProperties: false
      properties:
        stream: *sub_stream
        start: *sub_start
        ordering: *sub_ordering
        ack_deadline: *sub_ack_deadline
        max_in_flight: *sub_max_in_flight
        max_deliveries: *sub_max_deliveries
        backoff: *sub_backoff
        dead_letter: *sub_dead_letter
        delivery: { $ref: "#/components/schemas/DeliveryPatch" }
    Delivery:
      description: Fields beside `type` are a webhook's.
      type: object
      additionalProperties: false
      properties:
        type: &del_type { enum: [pull, webhook], default: pull }
        url: &del_url
          description: |
            http or https, without a user or a fragment. A webhook needs it. An address that is not public
            is refused unless the operator allows it (`--webhook-allow`); names are judged when they are
            dialled.
          type: string
          maxLength: 2048
        format: &del_format
          description: |
            `record`: the value's bytes with their type. `cloudevents`: a structured CloudEvent.
            `batch`: an array of CloudEvents.
          enum: [record, cloudevents, batch]
          default: record
        secret: &del_secret
          description: Made if it is absent; shown when it is made, else as `****`.
          anyOf:
            - { $ref: "#/components/schemas/Secret" }
            - { $ref: "#/components/schemas/HiddenSecret" }
        timeout: &del_timeout
          description: Of an attempt; 100ms to 2m.
          allOf: [ { $ref: "#/components/schemas/Duration" } ]
          default: 15s
        concurrency: &del_concurrency
          description: Attempts at once, at most.
          type: integer
          minimum: 1
          maximum: 256
          default: 8
        rate_limit: &del_rate_limit
          description: Attempts a second, at most; null, the default, is no limit.
          type: [integer, "null"]
          minimum: 1
          maximum: 1000000
        batch: &del_batch
          type: object
          additionalProperties: false
          properties:
            max_records: { type: integer, minimum: 1, maximum: 1000, default: 100 }
            linger:
              description: How long a batch that is not full waits for more; at most 1m.
              allOf: [ { $ref: "#/components/schemas/DurationOrZero" } ]
              default: 100ms
        retry: &del_retry
          description: |
            How long to wait after the first failure, the second, …, give or take a fifth; after the last
            the record is buried. Each at most 7d.
          type: array
          maxItems: 32
          items: { $ref: "#/components/schemas/DurationOrZero" }
          default: [5s, 5m, 30m, 2h, 5h, 10h, 14h, 20h, 24h]
        disable_after: &del_disable_after
          description: |
            Failing for so long without one success disables the subscription; 1m to 365d, null is never.
          anyOf:
            - { $ref: "#/components/schemas/Duration" }
            - { type: "null" }
          default: 120h
        headers:
          description: |
            Sent along. Names are told apart, and shown, in lower case. What belongs to the connection,
            to the body, to the signature or to the record (`ce-*`, `millrace-*`, `record-header-*`)
            cannot be set.
          type: object
          maxProperties: 32
          propertyNames: { $ref: "#/components/schemas/HeaderName" }
          additionalProperties: { $ref: "#/components/schemas/HeaderValue" }
    DeliveryPatch:
      type: object
      additionalProperties: false
      properties:
        type: *del_type
        url: *del_url
        format: *del_format
        secret: *del_secret
        timeout: *del_timeout
        concurrency: *del_concurrency
        rate_limit: *del_rate_limit
        batch: *del_batch
        retry: *del_retry
        disable_after: *del_disable_after
        headers:
          type: object
          maxProperties: 64
          propertyNames: { $ref: "#/components/schemas/HeaderName" }
          additionalProperties:
            anyOf:
              - { $ref: "#/components/schemas/HeaderValue" }
              - { type: "null" }
    HeaderName:
      type: string
      pattern: "^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,128}$"
    HeaderValue:
      type: string
      maxLength: 4096
      pattern: "^([!-~]([\\t -~]*[!-~])?)?$"
    Subscription:
      type: object
      required:
        [name, incarnation, stream, stream_incarnation, start, ordering, max_in_flight, dead_letter,
         delivery, state, created_at]
      additionalProperties: false
      properties:
        name: { $ref: "#/components/schemas/Name" }
        incarnation:
          description: Differs from every other subscription that had or will have this name.
          $ref: "#/components/schemas/UInt64"
        stream: { $ref: "#/components/schemas/StreamName" }
        stream_incarnation:
          description: Which of the streams that had or will have this name.
          $ref: "#/components/schemas/UInt64"
        start:
          anyOf: *start
        ordering: { enum: [key, shard, none] }
        ack_deadline:
          description: As `max_deliveries` and `backoff`, not shown of webhooks.
          $ref: "#/components/schemas/Duration"
        max_in_flight: { type: integer, minimum: 1, maximum: 1000000 }
        max_deliveries: { type: integer, minimum: 1, maximum: 1000 }
        backoff:
          type: array
          items: { $ref: "#/components/schemas/DurationOrZero" }
        dead_letter: { $ref: "#/components/schemas/DeadLetter" }
        delivery:
          allOf: [ { $ref: "#/components/schemas/Delivery" } ]
          required: [type]
        state:
          description: |
            `disabled`: the server stopped it, `disabled` says why. `stream_replaced`: its stream is gone;
            it can only be deleted.
          enum: [active, paused, disabled, stream_replaced]
        disabled:
          type: object
          required: [reason, at]
          additionalProperties: false
          properties:
            reason: { description: For people., type: string }
            at: { $ref: "#/components/schemas/Time" }
        created_at: { $ref: "#/components/schemas/Time" }
        status: { $ref: "#/components/schemas/SubscriptionStatus" }
        webhook: { $ref: "#/components/schemas/WebhookStatus" }
      examples:
        - { name: billing, incarnation: "17", stream: orders, stream_incarnation: "12",
            start: earliest, ordering: key, ack_deadline: 30s, max_deliveries: 16,
            backoff: [1s, 5s, 30s], max_in_flight: 1000, dead_letter: { stream: orders.dead },
            delivery: { type: pull }, state: active, created_at: "2026-01-01T00:00:00.000Z" }
    Attempt:
      type: object
      required: [id, cause, status, webhook_id, records, delivery, started_at, latency]
      additionalProperties: false
      properties:
        id: { type: string }
        cause: { enum: [delivery, resend, test] }
        status: { description: succeeded is 2xx., enum: [succeeded, failed] }
        webhook_id: { description: "What `webhook-id` said: the same for every attempt of these records.", type: string }
        records:
          description: What it carried; a test carries none.
          type: array
          items:
            type: object
            required: [shard, offsets]
            additionalProperties: false
            properties:
              shard: { type: integer, minimum: 0 }
              offsets: { type: array, minItems: 1, items: { $ref: "#/components/schemas/Offset" } }
        delivery:
          description: 1 for the first attempt; one that did not count, such as a probe, is not counted here.
          type: integer
          minimum: 1
        started_at: { $ref: "#/components/schemas/Time" }
        latency: { type: string, pattern: "^[0-9]+ms$" }
        http_status: { description: Absent if there was no answer., type: integer, minimum: 100, maximum: 999 }
        error: { description: "What is wrong, for people; absent if it succeeded.", type: string }
        answer: { description: "The first 4 KiB of the answer's body, if it is text.", type: string }
        answer_base64: { description: The same of bytes that are no text., type: string, contentEncoding: base64 }
        answer_cut: { description: The answer was longer., type: boolean }
        next_attempt: { $ref: "#/components/schemas/Time" }
      examples:
        - { id: 7-12, cause: delivery, status: failed, webhook_id: msg_v4iFn-RSrgZibpp_Ekzt4jD1,
            records: [ { shard: 0, offsets: ["1044"] } ], delivery: 1, started_at: "2026-01-01T00:00:00.000Z",
            latency: 12ms, http_status: 503, error: the endpoint answered 503, answer: out of order,
            next_attempt: "2026-01-01T00:00:05.000Z" }
    WebhookStatus:
      description: How a webhook is doing.
      type: object
      required: [circuit, concurrency, in_flight, consecutive_failures]
      additionalProperties: false
      properties:
        circuit:
          description: |
            `open`: the endpoint is taken to be down and nothing is sent; `half_open`: a request probes it, or
            several at once if it answers with errors of its own.
            What fails as a probe uses up no attempt.
          enum: [closed, open, half_open]
        concurrency: { description: Requests at once that it is given now., type: integer, minimum: 1 }
        in_flight: { type: integer, minimum: 0 }
        consecutive_failures: { type: integer, minimum: 0 }
        held_until: { description: "Nothing begins before: a probe is due, the endpoint said Retry-After, or the rate is reached.", $ref: "#/components/schemas/Time" }
        last_success_at: { description: Since the server's start., $ref: "#/components/schemas/Time" }
        last_error:
          description: The last attempt that failed, since the server's start.
          type: object
          required: [at, error]
          additionalProperties: false
          properties:
            at: { $ref: "#/components/schemas/Time" }
            http_status: { type: integer }
            error: { type: string }
    Record:
      type: object
      required: [shard, offset, timestamp]
      additionalProperties: false
      properties:
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        timestamp: { $ref: "#/components/schemas/Time" }
        key: { type: string }
        headers:
          type: object
          additionalProperties: { type: string }
        value: { description: The JSON value as it was sent. }
        value_base64: { description: Opaque bytes., type: string, contentEncoding: base64 }
        content_type: { description: Of the opaque bytes., type: string }
        value_text: { description: "The same bytes, if their type is `text/…` and they are UTF-8.", type: string }
      # A `oneOf` would say more, but generators of clients make two records of it.
      minProperties: 4
      dependentRequired: { value_base64: [content_type], content_type: [value_base64], value_text: [value_base64] }
    Page:
      type: object
      required: [records, cursor, up_to_date]
      additionalProperties: false
      properties:
        records:
          type: array
          items: { $ref: "#/components/schemas/Record" }
        cursor: { description: Where to go on from., type: string }
        up_to_date:
          description: There was nothing more when this was answered.
          type: boolean
      examples:
        - records:
            - { shard: 0, offset: "1044", timestamp: "2026-01-01T00:00:00.000Z", key: u1,
                headers: { trace: a }, value: { total: 12.5 } }
          cursor: c1ACAAA8xDej
          up_to_date: true
    Event:
      description: |
        One server-sent event. `data` is JSON text: of `record` and `message` a Record, of `batch` an
        array of them, of `problem` a Problem.
      type: object
      required: [event, data]
      properties:
        event: { enum: [open, record, message, batch, gap, checkpoint, problem, end] }
        data: { type: string }
        id: { description: A cursor., type: string }
        retry: { description: Milliseconds until the client should come back., type: integer }
    Envelope:
      type: object
      required: [records]
      additionalProperties: false
      properties:
        records:
          type: array
          minItems: 1
          maxItems: 10000
          items: { $ref: "#/components/schemas/NewRecord" }
    NewRecord:
      type: object
      additionalProperties: false
      properties:
        key:
          anyOf:
            - { type: string }
            - { type: "null" }
        headers:
          type: object
          maxProperties: 64
          additionalProperties: { type: string }
        value: { description: Any JSON value; kept byte for byte. }
        value_base64: { description: Opaque bytes., type: string, contentEncoding: base64 }
        content_type:
          description: Of the opaque bytes; `application/octet-stream` unless told.
          type: string
          pattern: "^[ -~]+$"
      # As in Record: a `oneOf` would leave generated clients without fields.
      if: { required: [value] }
      then: { properties: { value_base64: false, content_type: false } }
      else: { required: [value_base64] }
    CloudEvent:
      description: |
        A CloudEvent 1.0 in the JSON format. The record's value is the event as it came; its key is
        `partitionkey`.
      type: object
      required: [specversion, id, source, type]
      properties:
        specversion: { const: "1.0" }
        id: { type: string, minLength: 1 }
        source: { type: string, minLength: 1 }
        type: { type: string, minLength: 1 }
        datacontenttype: { type: [string, "null"], minLength: 1 }
        dataschema: { type: [string, "null"], minLength: 1 }
        subject: { type: [string, "null"], minLength: 1 }
        time: { type: [string, "null"], minLength: 1 }
        partitionkey: { type: [string, "null"], minLength: 1 }
        data: { description: Any JSON value. }
        data_base64: { type: string, contentEncoding: base64 }
      not: { required: [data, data_base64] }
    Appended:
      type: object
      required: [appended, duplicate, ranges]
      additionalProperties: false
      properties:
        appended: { description: Records; 0 only of an upload without any., type: integer, minimum: 0 }
        repeated:
          description: Of an upload under an `Idempotency-Key`, the records that an earlier one had appended.
          type: integer
          minimum: 0
        duplicate:
          description: The same request was answered before; these are its first offsets.
          type: boolean
        ranges:
          description: By shard. Between the records of an upload there may be others.
          type: array
          items:
            type: object
            required: [shard, start, end]
            additionalProperties: false
            properties:
              shard: { type: integer, minimum: 0 }
              start: { $ref: "#/components/schemas/Offset" }
              end:
                description: One past the last.
                $ref: "#/components/schemas/Offset"
        kept_as:
          description: The type of a record that is not JSON, and is read as `value_base64`.
          type: string
    ConsumerName:
      description: For people who look at `consumers`; no control characters.
      type: string
      pattern: "^[^\\u0000-\\u001f\\u007f]+$"
      minLength: 1
      maxLength: 255
    AckID:
      description: Names one delivery of one record. Opaque.
      type: string
      pattern: "^a[A-Za-z0-9_-]{6,43}$"
      examples: [aAMIIAQfGqg]
    Backlog:
      type: object
      required: [records, oldest_age]
      additionalProperties: false
      properties:
        records:
          description: Not yet settled, up to the tail.
          $ref: "#/components/schemas/UInt64"
        oldest_age:
          description: How long ago the oldest of them was appended; null if there is none, or it is not known.
          anyOf:
            - { type: string, pattern: "^[0-9]{1,12}(ms|s|m|h|d)$" }
            - { type: "null" }
    DeliveryState:
      enum: [active, paused, disabled]
    Message:
      type: object
      required: [ack_id, delivery, record]
      additionalProperties: false
      properties:
        ack_id: { $ref: "#/components/schemas/AckID" }
        delivery:
          description: 1 for the first time.
          type: integer
          minimum: 1
        deadline:
          description: Until then it is to be settled or extended.
          $ref: "#/components/schemas/Time"
        record: { $ref: "#/components/schemas/Record" }
    Pull:
      type: object
      additionalProperties: false
      properties:
        max_messages: { type: integer, minimum: 1, maximum: 10000, default: 100 }
        max_bytes:
          description: About how large the answer may become, at most 16 MiB; at least one message is given.
          type: string
          pattern: "^[1-9][0-9]{0,7}$"
          default: "1048576"
        wait:
          description: How long to wait for the first message, at most 60s.
          type: string
          pattern: "^[0-9]{1,9}(ms|s|m)$"
          default: 0s
        consumer: { $ref: "#/components/schemas/ConsumerName" }
    Pulled:
      type: object
      required: [messages, backlog, state]
      additionalProperties: false
      properties:
        messages:
          type: array
          items: { $ref: "#/components/schemas/Message" }
        backlog:
          description: Null when the wait was cut short because the server stops.
          anyOf:
            - { $ref: "#/components/schemas/Backlog" }
            - { type: "null" }
        state:
          description: Only an active subscription delivers.
          $ref: "#/components/schemas/DeliveryState"
    Settlement:
      type: object
      additionalProperties: false
      properties:
        ack:
          type: array
          maxItems: 10000
          items: { $ref: "#/components/schemas/AckID" }
        nak:
          type: array
          maxItems: 10000
          items:
            type: object
            required: [ack_id]
            additionalProperties: false
            properties:
              ack_id: { $ref: "#/components/schemas/AckID" }
              delay:
                description: In place of the subscription's `backoff`; at most 7d.
                $ref: "#/components/schemas/DurationOrZero"
        extend:
          type: array
          maxItems: 10000
          items:
            type: object
            required: [ack_id, by]
            additionalProperties: false
            properties:
              ack_id: { $ref: "#/components/schemas/AckID" }
              by:
                description: From now; 100ms to 12h.
                $ref: "#/components/schemas/Duration"
        term:
          type: array
          maxItems: 10000
          items:
            type: object
            required: [ack_id]
            additionalProperties: false
            properties:
              ack_id: { $ref: "#/components/schemas/AckID" }
              reason:
                description: Goes with the dead letter.
                type: string
                maxLength: 255
    Settled:
      type: object
      required: [results]
      additionalProperties: false
      properties:
        results:
          type: array
          items:
            type: object
            required: [ack_id, status]
            additionalProperties: false
            properties:
              ack_id: { $ref: "#/components/schemas/AckID" }
              status: { enum: [ok, stale] }
    MessageEvent:
      description: |
        One server-sent event. `data` is JSON text: of `message` a Message, of `problem` a Problem, of
        `end` a reason: deleted, stream_deleted or delivery_changed.
      type: object
      required: [event, data]
      properties:
        event: { enum: [open, message, problem, end] }
        data: { type: string }
        retry: { description: Milliseconds until the client should come back., type: integer }
    Consumer:
      type: object
      required: [consumer, kind, in_flight, waiting, max_in_flight, since, last_seen]
      additionalProperties: false
      properties:
        consumer: { description: Its name; empty if it gave none., type: string }
        kind: { enum: [pull, sse, webhook] }
        in_flight: { type: integer, minimum: 0 }
        waiting: { description: It would take messages now., type: boolean }
        max_in_flight:
          description: Its own share; null for a fair one.
          type: [integer, "null"]
        since: { $ref: "#/components/schemas/Time" }
        last_seen: { $ref: "#/components/schemas/Time" }
      examples:
        - { consumer: w1, kind: pull, in_flight: 12, waiting: true, max_in_flight: null,
            since: "2026-01-01T00:00:00.000Z", last_seen: "2026-01-01T00:00:30.000Z" }
    InFlight:
      type: object
      required: [ack_id, shard, offset, delivery, consumer, deadline]
      additionalProperties: false
      properties:
        ack_id: { $ref: "#/components/schemas/AckID" }
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        delivery: { type: integer, minimum: 1 }
        consumer: { type: string }
        deadline:
          description: Null for webhooks, which settle by their own clock.
          anyOf:
            - { $ref: "#/components/schemas/Time" }
            - { type: "null" }
      examples:
        - { ack_id: aAMIIAQfGqg, shard: 0, offset: "1044", delivery: 2, consumer: w1,
            deadline: "2026-01-01T00:00:30.000Z" }
    GivenUp:
      type: object
      required: [shard, offset, deliveries, reason, at, place]
      additionalProperties: false
      properties:
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        deliveries: { type: integer, minimum: 0 }
        reason: { type: string }
        at: { $ref: "#/components/schemas/Time" }
        place:
          description: Where it is in the dead-letter stream; null if it is not, or not yet.
          anyOf:
            - type: object
              required: [shard, offset]
              additionalProperties: false
              properties:
                shard: { type: integer, minimum: 0 }
                offset: { $ref: "#/components/schemas/Offset" }
            - { type: "null" }
      examples:
        - { shard: 0, offset: "1044", deliveries: 16, reason: max_deliveries,
            at: "2026-01-01T00:00:00.000Z", place: { shard: 0, offset: "7" } }
    SeekPlace:
      description: "`earliest`, `tail`, `@TIME`, or offsets by shard."
      anyOf:
        - { enum: [earliest, tail] }
        - { $ref: "#/components/schemas/AtTime" }
        - type: object
          minProperties: 1
          propertyNames: { pattern: "^(0|[1-9][0-9]{0,3})$" }
          additionalProperties: { $ref: "#/components/schemas/Offset" }
    Replay:
      description: Records of one shard that are delivered again.
      type: object
      required: [id, shard, only, place, end, left]
      additionalProperties: false
      properties:
        id: { $ref: "#/components/schemas/UInt64" }
        shard: { type: integer, minimum: 0 }
        only: { enum: [all, failed] }
        place:
          description: Everything below it is settled again.
          $ref: "#/components/schemas/Offset"
        end:
          description: Where it ends.
          $ref: "#/components/schemas/Offset"
        left:
          description: Records not settled yet.
          $ref: "#/components/schemas/UInt64"
      examples:
        - { id: "4", shard: 0, only: failed, place: "120", end: "1044", left: "17" }
    SubscriptionStatus:
      description: The subscription at work, now.
      type: object
      required: [backlog, in_flight, consumers, blocked_by, counts, shards, gaps, replays]
      additionalProperties: false
      properties:
        backlog: { $ref: "#/components/schemas/Backlog" }
        in_flight: { type: integer, minimum: 0 }
        consumers: { type: integer, minimum: 0 }
        blocked_by:
          description: |
            Why nothing is delivered though records and consumers are there: `window`, too many records
            between the floor and the newest delivered; `dead_letter`, one cannot be appended;
            `journal`, nothing can be written down; `log`, the stream cannot be read.
          anyOf:
            - type: object
              required: [reason, detail]
              additionalProperties: false
              properties:
                reason: { enum: [window, dead_letter, journal, log] }
                detail: { type: string }
            - { type: "null" }
        counts:
          description: |
            `acked` and `redeliveries` since the server started, the others since the subscription was made.
          type: object
          required: [acked, redeliveries, dead_letters, dropped, missed]
          additionalProperties: false
          properties:
            acked: { $ref: "#/components/schemas/UInt64" }
            redeliveries: { $ref: "#/components/schemas/UInt64" }
            dead_letters: { $ref: "#/components/schemas/UInt64" }
            dropped: { description: Given up without a dead-letter stream., $ref: "#/components/schemas/UInt64" }
            missed: { description: Trimmed before they were delivered., $ref: "#/components/schemas/UInt64" }
        shards:
          type: array
          items:
            type: object
            required: [shard, floor, tail, settled_above]
            additionalProperties: false
            properties:
              shard: { type: integer, minimum: 0 }
              floor: { description: Everything below it is settled., $ref: "#/components/schemas/Offset" }
              tail: { $ref: "#/components/schemas/Offset" }
              settled_above: { description: Records settled above the floor., $ref: "#/components/schemas/UInt64" }
        gaps:
          description: The last stretches that were trimmed before they were delivered.
          type: array
          items:
            type: object
            required: [shard, from, to, reason]
            additionalProperties: false
            properties:
              shard: { type: integer, minimum: 0 }
              from: { $ref: "#/components/schemas/Offset" }
              to: { $ref: "#/components/schemas/Offset" }
              reason: { const: trimmed }
        replays:
          description: Those under way.
          type: array
          items: { $ref: "#/components/schemas/Replay" }
    Cluster:
      type: object
      required: [id, store, node, view, shards, without_owner, reason, unready]
      additionalProperties: false
      properties:
        id: { description: "Its name, the same at all nodes; null of a server alone.", type: [string, "null"] }
        store: { description: "Where streams are kept: on this machine, or with NATS JetStream.", enum: [file, nats] }
        node: { description: The node that says all this., type: string }
        view:
          description: |
            The nodes that shards are shared out among, once that has settled; null before the first time. Nodes that see the
            same have the same `id`.
          anyOf:
            - type: object
              required: [id, nodes]
              additionalProperties: false
              properties:
                id: { type: string, pattern: "^[0-9a-f]{16}$" }
                nodes: { type: array, items: { type: string } }
            - { type: "null" }
        shards: { description: Of all streams., type: integer, minimum: 0 }
        without_owner:
          description: What no node serves at the moment.
          type: object
          required: [shards, subscriptions, connectors]
          additionalProperties: false
          properties:
            shards: { type: integer, minimum: 0 }
            subscriptions: { type: integer, minimum: 0 }
            connectors: { type: integer, minimum: 0 }
        reason: { description: Why so., type: [string, "null"] }
        unready: { description: Why this node cannot take an append now; null if it can., type: [string, "null"] }
        warnings: { description: "What somebody should see to although this node serves, as in `/readyz`.", type: array, items: { type: string } }
        remarks: { description: What is worth knowing and not wrong., type: array, items: { type: string } }
        log_servers:
          description: The NATS servers that keep the records; null for a machine alone.
          anyOf:
            - type: object
              required: [total, copies, absent]
              additionalProperties: false
              properties:
                total: { description: Those with JetStream; null while that is not known., type: [integer, "null"], minimum: 1 }
                copies: { description: How many of them keep each record., type: integer, minimum: 1 }
                absent: { description: "Those that are away. With more servers than copies, others may be, too.", type: array, items: { type: string } }
            - { type: "null" }
      examples:
        - { id: demo, store: nats, node: n1, view: { id: 0123456789abcdef, nodes: [n1, n2] }, shards: 12,
            without_owner: { shards: 0, subscriptions: 0, connectors: 0 }, reason: null, unready: null }
    Node:
      type: object
      required:
        - id
        - status
        - draining
        - address
        - zone
        - version
        - generation
        - incarnation
        - since
        - shards
        - subscriptions
        - connectors
      additionalProperties: false
      properties:
        id: { type: string }
        status:
          description: |
            `suspect` did not answer lately; `dead` did not for long; `leaving` gives away what it serves; `left` stopped in
            good order.
          enum: [alive, suspect, dead, leaving, left]
        draining: { type: boolean }
        reaches_store: { description: "False: NATS does not take its appends, and others serve what it had.", type: boolean }
        address: { description: The URL of its HTTP; null if it told none., type: [string, "null"] }
        zone: { type: [string, "null"] }
        version: { type: [string, "null"] }
        generation: { description: Grows with each of its lives., $ref: "#/components/schemas/UInt64" }
        incarnation: { description: Grows with what it tells of itself in one., $ref: "#/components/schemas/UInt64" }
        since: { description: "Since when it is alive, suspect, dead or gone.", $ref: "#/components/schemas/Time" }
        shards: { description: Of streams that it serves., type: integer, minimum: 0 }
        subscriptions: { type: integer, minimum: 0 }
        connectors: { type: integer, minimum: 0 }
      examples:
        - { id: n2, status: alive, draining: false, address: "http://10.0.0.8:8420", zone: b, version: 0.1.0,
            generation: "1767225600000", incarnation: "3", since: "2026-01-01T00:00:00.000Z", shards: 6,
            subscriptions: 1, connectors: 0 }
    ClusterEvent:
      description: |
        One server-sent event. `data` is JSON text, an object with `at` and, if it is about one, `node`. `view` has the `nodes`
        that shards are shared out among from then on; `ownership` says how much the node serves from then on, and
        without `node` how much nobody does. `moved`: `shard` of `stream` goes to the node, which had less to do than others.
      type: object
      required: [event, data]
      properties:
        event:
          enum:
            - open
            - joined
            - suspected
            - refuted
            - died
            - left
            - draining
            - resumed
            - view
            - ownership
            - moved
            - superseded
            - gap
            - problem
        data: { type: string }
        id: { type: string }
        retry: { description: Milliseconds until the client should come back., type: integer }
    ConnectorType:
      type: object
      required: [name, kind]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        kind: { enum: [source, destination] }
        spec: { description: What the connector says of itself., type: object }
    ConnectorConfig:
      description: As the type's `spec.connectionSpecification` has it.
      type: object
    MemberPaths:
      description: Paths of members.
      type: array
      items: { type: array, minItems: 1, items: { type: string } }
      examples: [[[id]]]
    SourceStream:
      type: object
      required: [name, stream]
      additionalProperties: false
      properties:
        name: { description: As the source calls it., type: string }
        namespace: { description: Where several have a stream of the name., type: [string, "null"] }
        stream: { description: Ours that takes the records., $ref: "#/components/schemas/Name" }
        sync_mode:
          description: |
            Incremental where the source can, unless told. With `full_refresh` each run appends all records again; one
            that failed goes on where it was.
          enum: [incremental, full_refresh, null]
        cursor_field: { description: "Empty: what the source proposes.", type: array, items: { type: string } }
        primary_key:
          description: |
            The members that are a record's key: equal keys, one shard, in order. Null: what the source proposes.
          oneOf: [{ $ref: "#/components/schemas/MemberPaths" }, { type: "null" }]
    Schedule:
      description: |
        `continuous`, unless told: a source that ended well begins again after ten seconds, but after an hour if some of
        its streams are read by `full_refresh`; a destination gets records as they come. `once`; `every 1h`; or five
        fields of cron in UTC.
      type: string
      examples: [continuous, once, every 1h, "0 3 * * *"]
    ConnectorSettings:
      type: object
      additionalProperties: false
      properties: &connectorSettings
        type: { $ref: "#/components/schemas/Name" }
        config: { $ref: "#/components/schemas/ConnectorConfig" }
        schedule: { $ref: "#/components/schemas/Schedule" }
        streams:
          description: Of a source.
          type: array
          minItems: 1
          items: { $ref: "#/components/schemas/SourceStream" }
        stream: { description: Of a destination., $ref: "#/components/schemas/StreamName" }
        mode:
          description: |
            `append`; `append_dedup`: the last record of each `primary_key`; `overwrite`: what the stream holds, whole, at
            each run.
          enum: [append, append_dedup, overwrite]
        target: { description: "What the destination calls it, a table mostly; the stream's name unless told.", type: string }
        namespace: { description: Within the destination., type: [string, "null"] }
        primary_key: { $ref: "#/components/schemas/MemberPaths" }
        schema:
          description: |
            A JSON Schema of the records, for destinations that want one. Without `properties` it is made from what the
            records hold, and grows with them.
          type: object
    Connector:
      type: object
      required:
        [name, incarnation, type, kind, config, schedule, desired_state, node, state, next_run_at, restarts,
         last_error, checkpoint, records, bytes, bad_lines, lag, guarantee, created_at]
      additionalProperties: false
      properties:
        <<: *connectorSettings
        name: { $ref: "#/components/schemas/Name" }
        incarnation: { $ref: "#/components/schemas/UInt64" }
        kind: { enum: [source, destination] }
        config:
          description: With each secret as `"****"`; null if its type's program does not say what is secret.
          type: [object, "null"]
        desired_state: { enum: [running, paused] }
        state:
          description: |
            `backoff`: the last run failed and another follows; `completed`: it did all there was, and waits for its
            schedule; `failed`: it is of no use to try again before something is changed.
          enum: [created, checking, running, backoff, paused, completed, failed]
        node: { description: Where it runs., type: string }
        next_run_at:
          oneOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        pause_between_runs:
          description: |
            Of a source whose schedule is `continuous`: `10s`, or `1h` if some of its streams are read whole by each run.
            Null until it is known what it reads.
          type: [string, "null"]
          examples: [1h]
        restarts: { description: Runs begun after one that failed., type: integer }
        last_error:
          type: [object, "null"]
          required: [type, message, at]
          additionalProperties: false
          properties:
            type: { enum: [config_error, transient_error, system_error] }
            message: { type: string }
            at: { $ref: "#/components/schemas/Time" }
        checkpoint:
          description: When its place last became durable.
          type: [object, "null"]
          required: [at, age]
          additionalProperties: false
          properties:
            at: { $ref: "#/components/schemas/Time" }
            age: { type: string, examples: [3s] }
        records: { description: Moved., $ref: "#/components/schemas/UInt64" }
        bytes: { description: Moved., $ref: "#/components/schemas/UInt64" }
        bad_lines: { description: Lines that were no messages., $ref: "#/components/schemas/UInt64" }
        lag:
          description: Of a destination at work, the records that it has not confirmed yet.
          oneOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        guarantee:
          description: |
            `at_least_once`: of a source, once a run had to append records before the source said where it was; of a
            destination that appends, unless it knows records by their `id`, as those that come with Millrace do.
          enum: [exactly_once, at_least_once]
        created_at: { $ref: "#/components/schemas/Time" }
    AuditEntry:
      description: |
        A record of `_audit`: one administrative call. It is there before the call is answered, unless it could not be
        written.
      type: object
      required: [time, token, address, node, operation, method, path, status, code, request_id]
      properties:
        time: { description: When it came., $ref: "#/components/schemas/Time" }
        token: { description: "The name of the token; null: it was not known who asked.", type: [string, "null"] }
        address:
          description: |
            Of the client, or of the proxy before it; null: a token was made beside the server, by `millrace tokens create`.
          type: [string, "null"]
        node: { description: That was asked., type: string }
        operation: { description: Its `operationId`., type: string }
        method: { type: string }
        path: { description: Without the query., type: string }
        target: { description: The path that a ticket opens., type: string }
        status: { description: "Of the answer; null: the client was gone before, and it may have been done.", type: [integer, "null"] }
        code: { description: Of the problem., type: [string, "null"] }
        request_id: { type: string }
        refusals_omitted:
          description: |
            So many refused calls before this one, of this node, are not there: of each token, and of all who have none, a
            thousand are written, then one every ten seconds.
          type: integer
        entries_lost:
          description: "So many other calls before this one, of this node, are not there: they are in the node's log alone."
          type: integer
      examples:
        - time: "2026-01-01T00:00:00.000Z"
          token: ci
          address: 192.0.2.7
          node: local
          operation: deleteStream
          method: DELETE
          path: /v1/streams/orders
          status: 409
          code: stream_in_use
          request_id: 0a1b2c3d4e5f6
    Problem:
      type: object
      required: [type, title, status, code, detail, retryable, applied, request_id]
      properties:
        type: { type: string, format: uri, examples: ["urn:millrace:problem:tail_moved"] }
        title: { type: string }
        status: { type: integer }
        code: { $ref: "#/components/schemas/ProblemCode" }
        detail: { type: string }
        retryable:
          description: The same request may succeed when it is sent again.
          type: boolean
        applied:
          description: Whether the request took effect; `maybe` only with 500, 502, 503 and 504.
          enum: ["no", maybe, "yes"]
        request_id: { type: string }
        pointer: { description: The JSON pointer of the field that is wrong., type: string }
        parameter: { description: The query parameter that is wrong., type: string }
        header: { description: The header that is wrong., type: string }
        line: { description: "NDJSON: the line that is wrong, from 1.", type: integer }
        record: { description: "The record that is wrong, from 0.", type: integer }
        lines: { description: "Of an upload: how many lines, from the first on, are done.", type: integer }
        appended: { description: "Of an upload: how many records those lines were.", type: integer }
        position: { description: The byte that is wrong., $ref: "#/components/schemas/UInt64" }
        limit: { description: The limit that is passed., type: string }
        max: { description: What the limit allows., $ref: "#/components/schemas/UInt64" }
        fields: { description: What differs., type: array, items: { type: string } }
        name: { description: The name that is not allowed., type: string }
        incarnation:
          description: "`stream_replaced`: the stream's incarnation now."
          $ref: "#/components/schemas/UInt64"
        shard_count: { description: "`too_many_shards`: how many there are.", type: integer }
        shards_max: { description: "`too_many_shards`: how many may be.", type: integer }
        offered: { description: "`not_acceptable`: the types there are.", type: string }
        scopes: { description: "`forbidden`: the scopes of which one is needed.", type: array, items: { type: string } }
        token: { description: "The token that is not there, or whose limit is passed.", type: string }
        stream: { description: "The stream that is not there, or whose limit is passed.", type: string }
        subscription: { description: The subscription that is not there., type: string }
        attempt: { description: The attempt that is not there., type: string }
        connector: { description: The connector that is not there., type: string }
        connector_type: { description: The connector type that is not there., type: string }
        node: { description: The node that it is about., type: string }
        subscriptions:
          description: "`stream_in_use`: subscriptions that use the stream, the first ten by name."
          type: array
          items: { $ref: "#/components/schemas/Name" }
        subscription_count: { description: "`stream_in_use`: how many subscriptions use the stream.", type: integer }
        connectors:
          description: "`stream_in_use`: connectors that use the stream, the first ten by name."
          type: array
          items: { $ref: "#/components/schemas/Name" }
        connector_count: { description: "`stream_in_use`: how many connectors use the stream.", type: integer }
        shard: { description: The shard that is meant., type: [integer, string] }
        host: { description: The Host that is not loopback., type: string }
        origin: { description: The Origin that is not named., type: string }
        content_type: { description: The type that is not taken., type: string }
        content_encoding: { description: The encoding that is not taken., type: string }
        hint: { description: What to do instead., type: string }
        file: { description: "`damaged`: the file, below the data directory.", type: string }
        etag: { description: "`revision_mismatch`: the current ETag.", type: string }
        tail: { description: Of the shard., $ref: "#/components/schemas/Offset" }
        earliest: { description: Of the shard., $ref: "#/components/schemas/Offset" }
        cursor: { description: "`trimmed`: where to go on from.", type: string }
        expected_seq: { $ref: "#/components/schemas/UInt64" }
        oldest_seq: { $ref: "#/components/schemas/UInt64" }
        current_epoch: { $ref: "#/components/schemas/UInt64" }
        shards:
          description: What each shard of a batch did.
          type: array
          items:
            type: object
            required: [shard, applied]
            properties:
              shard: { type: integer }
              applied: { enum: ["no", maybe, "yes"] }
              start: { $ref: "#/components/schemas/Offset" }
              end: { $ref: "#/components/schemas/Offset" }
              code: { $ref: "#/components/schemas/ProblemCode" }
      examples:
        - { type: "urn:millrace:problem:tail_moved", title: Shard tail does not match If-Match,
            status: 412, code: tail_moved, retryable: false,
            detail: "The tail of the shard is 1046, which is not the offset in If-Match.",
            applied: "no", request_id: 5f2c1a9b0d3e4f60, tail: "1046" }
    ProblemCode:
      type: string
      enum:
        - malformed_request
        - tls_required
        - bad_name
        - unknown_field
        - missing_field
        - wrong_type
        - bad_value
        - bad_parameter
        - bad_header
        - bad_json
        - bad_encoding
        - bad_cloudevent
        - bad_cursor
        - bad_page_token
        - empty_body
        - key_not_found
        - too_many_shards
        - unauthenticated
        - forbidden
        - foreign_origin
        - foreign_host
        - not_found
        - method_not_allowed
        - not_acceptable
        - opaque_values
        - request_timeout
        - unsupported_media_type
        - unsupported_encoding
        - unknown_expectation
        - unsupported_method
        - unsupported_transfer_coding
        - unsupported_http_version
        - record_too_large
        - body_too_large
        - batch_too_large
        - uri_too_long
        - headers_too_large
        - stream_not_found
        - shard_not_found
        - exists_differently
        - already_exists
        - revision_mismatch
        - fixed_field
        - catalog_full
        - catalog_failed
        - stream_replaced
        - stream_in_use
        - subscription_not_found
        - wrong_delivery
        - too_many_consumers
        - bad_ack_id
        - attempt_not_found
        - connector_not_found
        - connector_type_not_found
        - connector_refused
        - connector_program_failed
        - secret_missing
        - token_not_found
        - last_admin
        - trimmed
        - beyond_tail
        - tail_moved
        - sequence_reused
        - sequence_too_old
        - sequence_gap
        - stale_producer
        - producers_full
        - idempotency_mismatch
        - idempotency_in_progress
        - idempotency_full
        - backup_running
        - kept_elsewhere
        - node_not_found
        - last_node
        - node_unreachable
        - overloaded
        - rate_limited
        - quota_full
        - too_many_connections
        - owner_moved
        - owner_unavailable
        - deadline_exceeded
        - stopping
        - not_ready
        - disk_full
        - storage_failed
        - damaged
        - partly_applied
        - internal

x-problem-codes:
  malformed_request: { status: 400, title: "Malformed HTTP request", retryable: false }
  tls_required: { status: 400, title: "TLS required", retryable: false }
  bad_name: { status: 400, title: "Invalid name", retryable: false }
  unknown_field: { status: 400, title: "Unknown field or parameter", retryable: false }
  missing_field: { status: 400, title: "Missing required field", retryable: false }
  wrong_type: { status: 400, title: "Invalid field type", retryable: false }
  bad_value: { status: 400, title: "Invalid field value", retryable: false }
  bad_parameter: { status: 400, title: "Invalid query parameter", retryable: false }
  bad_header: { status: 400, title: "Invalid header", retryable: false }
  bad_json: { status: 400, title: "Invalid JSON", retryable: false }
  bad_encoding: { status: 400, title: "Body does not match its content encoding", retryable: false }
  bad_cloudevent: { status: 400, title: "Invalid CloudEvent", retryable: false }
  bad_cursor: { status: 400, title: "Invalid cursor", retryable: false }
  bad_page_token: { status: 400, title: "Invalid page token", retryable: false }
  empty_body: { status: 400, title: "Empty request body", retryable: false }
  key_not_found: { status: 400, title: "Record key not found at key_pointer", retryable: false }
  too_many_shards: { status: 400, title: "Too many shards to read in one request", retryable: false }
  unauthenticated: { status: 401, title: "Authentication required", retryable: false }
  forbidden: { status: 403, title: "Permission denied", retryable: false }
  foreign_origin: { status: 403, title: "Origin not allowed", retryable: false }
  foreign_host: { status: 403, title: "Host not allowed", retryable: false }
  not_found: { status: 404, title: "Path not found", retryable: false }
  method_not_allowed: { status: 405, title: "Method not allowed", retryable: false }
  not_acceptable: { status: 406, title: "No acceptable response format", retryable: false }
  opaque_values: { status: 406, title: "Newline framing does not support non-JSON values", retryable: false }
  request_timeout: { status: 408, title: "Request timed out", retryable: true }
  unsupported_media_type: { status: 415, title: "Unsupported content type", retryable: false }
  unsupported_encoding: { status: 415, title: "Unsupported content encoding", retryable: false }
  unknown_expectation: { status: 417, title: "Unsupported Expect header", retryable: false }
  unsupported_method: { status: 501, title: "Unsupported method", retryable: false }
  unsupported_transfer_coding: { status: 501, title: "Unsupported transfer coding", retryable: false }
  unsupported_http_version: { status: 505, title: "Unsupported HTTP version", retryable: false }
  record_too_large: { status: 413, title: "Record too large", retryable: false }
  body_too_large: { status: 413, title: "Request body too large", retryable: false }
  batch_too_large: { status: 413, title: "Batch too large", retryable: false }
  uri_too_long: { status: 414, title: "Request line too long", retryable: false }
  headers_too_large: { status: 431, title: "Request headers too large", retryable: false }
  stream_not_found: { status: 404, title: "Stream not found", retryable: false }
  shard_not_found: { status: 404, title: "Shard not found", retryable: false }
  exists_differently: { status: 409, title: "Resource already exists with different settings", retryable: false }
  already_exists: { status: 412, title: "Resource already exists", retryable: false }
  revision_mismatch: { status: 412, title: "ETag does not match", retryable: false }
  fixed_field: { status: 409, title: "Field cannot be changed", retryable: false }
  catalog_full: { status: 409, title: "Resource limit reached", retryable: false }
  catalog_failed: { status: 503, title: "Metadata catalog unavailable", retryable: true }
  stream_replaced: { status: 410, title: "Stream was deleted or recreated", retryable: false }
  stream_in_use: { status: 409, title: "Stream is in use", retryable: false }
  subscription_not_found: { status: 404, title: "Subscription not found", retryable: false }
  wrong_delivery: { status: 409, title: "Operation not supported for this delivery type", retryable: false }
  too_many_consumers: { status: 429, title: "Too many consumers", retryable: true }
  bad_ack_id: { status: 400, title: "Invalid ack_id", retryable: false }
  attempt_not_found: { status: 404, title: "Webhook attempt not found", retryable: false }
  connector_not_found: { status: 404, title: "Connector not found", retryable: false }
  connector_type_not_found: { status: 404, title: "Connector type not found", retryable: false }
  connector_refused: { status: 422, title: "Connector rejected the configuration", retryable: false }
  connector_program_failed: { status: 502, title: "Connector program failed", retryable: true }
  secret_missing: { status: 422, title: "No stored secret to keep", retryable: false }
  token_not_found: { status: 404, title: "Token not found", retryable: false }
  last_admin: { status: 409, title: "Cannot remove the last admin token", retryable: false }
  trimmed: { status: 410, title: "Requested records were trimmed", retryable: false }
  beyond_tail: { status: 416, title: "Offset is beyond the tail", retryable: false }
  tail_moved: { status: 412, title: "Shard tail does not match If-Match", retryable: false }
  sequence_reused: { status: 422, title: "Sequence number reused for a different request", retryable: false }
  sequence_too_old: { status: 409, title: "Sequence number too old to deduplicate", retryable: false }
  sequence_gap: { status: 409, title: "Sequence number out of order", retryable: true }
  stale_producer: { status: 403, title: "Producer fenced by a newer epoch", retryable: false }
  producers_full: { status: 429, title: "Too many producers", retryable: true }
  idempotency_mismatch: { status: 422, title: "Idempotency key reused for a different request", retryable: false }
  idempotency_in_progress: { status: 409, title: "Request with this idempotency key is still in progress", retryable: true }
  idempotency_full: { status: 429, title: "Too many idempotency keys", retryable: true }
  backup_running: { status: 409, title: "Backup already in progress", retryable: true }
  kept_elsewhere: { status: 409, title: "Records are not stored on this node", retryable: false }
  node_not_found: { status: 404, title: "Node not found", retryable: false }
  last_node: { status: 409, title: "No other node can take over", retryable: false }
  node_unreachable: { status: 503, title: "Node unreachable", retryable: true }
  overloaded: { status: 429, title: "Server overloaded", retryable: true }
  rate_limited: { status: 429, title: "Rate limit exceeded", retryable: true }
  quota_full: { status: 429, title: "Quota exceeded", retryable: true }
  too_many_connections: { status: 503, title: "Too many connections", retryable: true }
  owner_moved: { status: 503, title: "Owner node changed", retryable: true }
  owner_unavailable: { status: 503, title: "Owner node unavailable", retryable: true }
  deadline_exceeded: { status: 504, title: "Deadline exceeded", retryable: true }
  stopping: { status: 503, title: "Server is shutting down", retryable: true }
  not_ready: { status: 503, title: "Server is not ready", retryable: true }
  disk_full: { status: 507, title: "Disk full", retryable: true }
  storage_failed: { status: 500, title: "Storage failure", retryable: true }
  damaged: { status: 500, title: "Stored data is corrupt", retryable: false }
  partly_applied: { status: 503, title: "Batch was only partially appended", retryable: true }
  internal: { status: 500, title: "Internal server error", retryable: false }
