openapi: 3.1.0
info:
  title: Millrace
  version: "1"
  summary: Durable, partitioned event streams over plain HTTP.
  description: |
    Millrace stores records in streams. A stream is divided into shards (partitions), and each shard numbers its records
    with consecutive offsets: 0, 1, 2 and so on. A subscription (consumer group) distributes the records of a stream
    among consumers and tracks their acknowledgements.

    **Records.** A record has a value, an optional key and optional headers. The value is either JSON or opaque bytes
    with a content type. In a JSON value, numbers, key order, escapes and spaces are preserved, but line breaks between
    tokens become spaces. Opaque values are stored byte for byte.

    **Partitioning.** The key of a record determines its shard. The server hashes the UTF-8 bytes of the key with XXH64
    and seed 0, as specified by [xxHash](https://github.com/Cyan4973/xxHash). The shard index is the high 64 bits of the
    128-bit product `hash × shards`, so shard 0 has the lowest hashes.
    [List shards](#/paths/~1v1~1streams~1{stream}~1shards/get) returns the `key_range` of each shard.

    **Numbers and times.** Offsets, byte counts, epochs and sequence numbers are decimal strings. Durations are written
    as `500ms`, `30s`, `5m`, `2h` or `7d`. Timestamps use RFC 3339, in UTC with milliseconds.

    **Methods.** Every path that supports GET also supports HEAD, which returns only the headers. OPTIONS on any path
    returns 204 with an `Allow` header, and also handles CORS preflight requests if allowed origins are configured. Any
    other method that is not listed for a path returns 405.

    **Validation.** The server rejects a request that has an unknown query parameter or body field. No part of such a
    request is applied.

    **Compatibility.** New releases add fields to responses, events and errors, and clients must ignore fields that they
    do not know. Lists of values also grow, such as error codes, states, event names, resource types and action names.
    The schema of such a value lists the known values and also accepts any other string, and clients must do the same.

    **Errors.** Every error response is an `application/problem+json` document (RFC 9457) with the
    [Problem](#/components/schemas/Problem) schema. Its `applied` field reports whether the request took effect.
    `x-problem-codes` lists all error codes. In addition to the statuses listed for it, any operation can return the
    following:

    - 500, 503, 504 or 507 for a server error.
    - 408, 413, 414, 429 or 431 when the request exceeds a limit.
    - 400, 405, 417, 501 or 505 for an HTTP protocol error.
    - 401 or 403 when authentication or authorization fails.
    - 403 for a browser request from an origin that is not allowed.

    **Timeouts.** Send `Prefer: wait=5` (RFC 7240) to specify how many seconds the client will wait, from 1 to 3600. If
    the response has not started by then, the server returns 504 `deadline_exceeded`. In that error, `applied` is
    `maybe` unless the request was read-only. A long poll returns before the deadline with the data that is available.

    **Compression.** Reads of records and view rows, pulls and SQL statements honour `Accept-Encoding` with `gzip` and
    `zstd`, and their responses have `Vary: Accept-Encoding`. The `ETag` of a response that may be compressed is weak.
    The server does not compress live responses, errors or complete bodies under 1 KiB. It also responds without
    compression when it is overloaded, when no supported coding is acceptable, and by default to clients on loopback.

    **Browsers.** Except for SQL statements, the server never accepts form content types
    (`application/x-www-form-urlencoded` and `multipart/form-data`). It rejects cross-origin requests unless the `Origin`
    matches an entry of `--cors-origins`, such as `https://app.example.com` or `https://*.example.com`. While
    authentication is off, it also rejects requests whose `Host` is not a loopback name or address, and does not match
    `--allowed-hosts`. With `--insecure`, it accepts every IP address too.

    **Authentication.** Once you [create the first token](#/paths/~1v1~1tokens~1{token}/put), requests must include the
    header `Authorization: Bearer mr_…`. A missing or invalid token returns 401 `unauthenticated`. A request outside the
    scopes of the token returns 403 `forbidden`, whether or not the resource exists. Lists omit the resources that the
    token cannot access.

    **JWT authentication.** The server can also be configured to accept JWTs (RFC 9068) from a trusted issuer. A JWT
    carries the same scopes in a claim. If the server does not have the signing key of a JWT yet, it returns 401 with
    `Retry-After`.

    **Rate limits and quotas.** You can set [limits on a token](#/components/schemas/TokenLimits) and
    [limits on a stream](#/components/schemas/StreamLimits). A request that exceeds a limit returns 429 `rate_limited`
    or `quota_full` and has no effect. Retry it after the delay in `Retry-After`. If a token has limits, every response
    to it reports the limits in `RateLimit-Policy` and the remaining quota in `RateLimit`
    (draft-ietf-httpapi-ratelimit-headers-10).

    **Audit log.** Once a token exists, the server records each administrative request as an
    [AuditEntry](#/components/schemas/AuditEntry) in the stream `_audit`, even if it rejects the request. Administrative
    requests are backups and all non-GET requests except appends, pulls, acknowledgements and SQL statements. You read `_audit` like any
    other stream, but the token needs the explicit scope `streams:read:_audit`. The scope `admin` and the wildcard `*`
    do not grant access to it.

    **Request IDs.** Every response has a `Request-Id` header. If the request has a valid `Request-Id` (1 to 128
    letters, digits or the characters `._~-`), the server returns the same value.
  license: { name: Apache-2.0, identifier: Apache-2.0 }
servers:
  - url: /
tags:
  - { name: streams, description: Create and manage streams and their shards (partitions). }
  - { name: records, description: Append (produce) and read records. }
  - { name: durable-streams, description: Use streams of one shard through the Durable Streams protocol. }
  - { name: sql, description: Query streams with SQL. }
  - { name: queries, description: "Continuous queries, which transform, join and window streams into another stream." }
  - { name: views, description: "Materialized views, which keep the result of an aggregation up to date." }
  - name: subscriptions
    description: |
      Create and manage subscriptions (consumer groups). A subscription durably tracks which records of a stream its
      consumers have processed.
  - { name: consuming, description: "Receive, acknowledge and replay the messages of a subscription." }
  - { name: inboxes, description: "Receive webhooks from GitHub, Stripe, Slack and other senders into streams." }
  - { name: connectors, description: Run Airbyte connectors to import data from sources and export data to destinations. }
  - { name: cluster, description: Inspect and drain the nodes of a cluster. }
  - { name: tokens, description: Manage authentication and authorization. }
  - { name: monitoring, description: Current problems and recent throughput. }
  - { name: operation, description: "Health checks, metrics, backups and browser pages." }

paths:
  /v1/streams:
    get:
      operationId: listStreams
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: List streams
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only streams whose names start with this prefix.
          schema: { type: string }
          example: orders
        - name: search
          in: query
          description: Return only streams whose names contain this text, ignoring case.
          schema: { type: string, maxLength: 255 }
        - $ref: "#/components/parameters/stats"
        - name: sort
          in: query
          description: |
            The column to sort by. Ties are sorted by name. Any value other than `name` implies `stats=true`, and `rate`
            is `records_per_second`. Statistics change between requests, so a stream can move from one page to another.
          schema: { enum: [name, records, bytes, rate, last_record_at], default: name }
        - name: order
          in: query
          description: The sort direction. The default is `asc` for `name`, and `desc` for the other columns.
          schema: { enum: [asc, desc] }
      responses:
        "200":
          description: A page of streams, sorted by name unless `sort` is set.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Stream" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
                  total:
                    description: |
                      The number of matching streams on all pages. Present with `search`, `stats=true`, `sort` or `order`.
                    type: integer
                    minimum: 0
                  missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}:
    parameters:
      - $ref: "#/components/parameters/stream"
    put:
      operationId: ensureStream
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Create a stream
      description: |
        Creates the stream if it does not exist. All fields are optional.

        This operation is idempotent. If the stream already exists, the server compares the fields in the request with
        the current settings and changes nothing. It returns 200 if they match, or 409 `exists_differently` with the
        names of the fields that differ. With `If-None-Match: *`, an existing stream always causes 412 `already_exists`.

        To change settings or to use `If-Match`, see [Update a stream](#/paths/~1v1~1streams~1{stream}/patch).
      parameters:
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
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
          description: The stream already exists with the requested settings.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Stream" }
        "201":
          description: The stream was created.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The path of the stream.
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
      summary: Get a stream
      parameters:
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/stats"
      responses:
        "200":
          description: The stream.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Stream" }
        "304":
          description: The stream has not changed. Its ETag matches `If-None-Match`.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeStream
      security: [{ token: [streams:manage] }]
      tags: [streams]
      summary: Update a stream
      description: |
        Applies a JSON merge patch (RFC 7396) to the settings of the stream. Set a label to null to remove it. Set
        `retention.age` or `retention.bytes` to null to remove that limit. The number of shards cannot be changed: a
        different value for `shards` returns 409 `fixed_field`.

        Removing a column or changing its type returns 409 `column_in_use` while a view, a query, a subscription's filter
        or a destination uses it.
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
          description: The updated stream.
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
      summary: Delete a stream
      description: |
        Deletes the stream and all of its records. If you later create a stream with the same name, it has a new
        `incarnation` and shares nothing with the deleted one.

        The request returns 409 `stream_in_use` if a subscription reads from the stream, a subscription uses it as a
        dead-letter stream, or a connector uses it. The error lists the first ten of each in `subscriptions` and
        `connectors`. To list all of the subscriptions, call `GET /v1/subscriptions?stream=NAME`.

        Set `force=true` to delete the stream anyway. Subscriptions that read from it then return 410 `stream_replaced`,
        even if you create a new stream with the same name. You can only get or delete those subscriptions.
      parameters:
        - $ref: "#/components/parameters/ifMatchStream"
        - name: force
          in: query
          description: Delete the stream even if subscriptions or connectors use it.
          schema: { type: boolean, default: false }
      responses:
        "204": { description: The stream was deleted. }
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
      summary: Trim a stream
      description: |
        Deletes the records that are older than the given time from every shard of the stream. A table keeps its rows, and
        returns 503 while its source is in the middle of a snapshot.

        The request requires `force=true` if a subscription, destination, query or view has not processed some of the
        records or cannot be asked, or if one of them has failed and is neither replayed nor dismissed. A dry run does not.
      parameters:
        - $ref: "#/components/parameters/force"
        - $ref: "#/components/parameters/dryRun"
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
                  description: Delete the records before this time (`@TIME`). Use `tail` to delete all records.
                  anyOf:
                    - { $ref: "#/components/schemas/AtTime" }
                    - { enum: [tail] }
            example: { before: "@2026-01-01T00:00:00Z" }
      responses:
        "200":
          description: The earliest offset of each shard after the trim.
          content:
            application/json:
              schema:
                type: object
                required: [items]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Trimmed" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}:close:
    parameters:
      - $ref: "#/components/parameters/stream"
    post:
      operationId: closeStream
      security: [{ token: [streams:append] }]
      tags: [streams]
      summary: Close a stream
      description: |
        Closes every shard of the stream permanently. Later appends return 409 `stream_closed`, and readers learn that
        the end is final. The request is idempotent. To close the stream atomically with a last append, send that append
        with `Stream-Closed: true` instead.
      responses:
        "200":
          description: The stream is closed.
          content:
            application/json:
              schema:
                type: object
                required: [closed, shards]
                properties:
                  closed: { description: Always true., type: boolean }
                  shards:
                    description: The final tail of each shard.
                    type: array
                    items:
                      type: object
                      required: [shard, tail]
                      properties:
                        shard: { type: integer, minimum: 0 }
                        tail: { $ref: "#/components/schemas/Offset" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}:erase:
    parameters:
      - $ref: "#/components/parameters/stream"
    post:
      operationId: eraseKey
      security: [{ token: [streams:erase] }]
      tags: [streams]
      summary: Erase a key
      description: |
        Permanently erases the existing records with this key from all shards. After the response, no read, subscription
        or SQL statement returns them. Offsets do not change, and later records with the key are kept. The bytes are
        removed in the background; get the erasure to see when that is done. After a 503, repeat the request.

        The erasure cascades through the pipeline, unless `cascade` is false. `copies` lists the places that may still hold
        the data. The stream of a view and the system streams return 403. The audit log records the request, but not the key.

        A view whose affected rows cannot be listed appends its current rows to its stream again, and erases all of its
        earlier changes. The request waits for up to five minutes while a view makes progress.

        For a cascade, the token also needs `streams:erase` for each stream, table and view in the `plan`,
        `queries:manage` for each query, `subscriptions:manage` for each subscription, and `connectors:admin` if there is a
        connector. If a scope is missing, or the pipeline has more than 1,000 resources, the response is 403 and nothing
        is changed. A cascade that has failed stays in the state `removing` until a request with the same keys succeeds.
      parameters:
        - $ref: "#/components/parameters/dryRun"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              description: Send exactly one of `key`, `keys` and `key_base64`.
              type: object
              additionalProperties: false
              oneOf: [{ required: [key] }, { required: [keys] }, { required: [key_base64] }]
              properties:
                cascade:
                  description: |
                    Whether to follow the key through the pipeline: forks, tables, views, the state and outputs of queries,
                    dead letters, the rows of included destinations in the mode `append_dedup`, the journals of connectors,
                    and the stored responses and failure reasons of subscriptions.
                  type: boolean
                  x-default: true
                key: { description: The record key. It is compared byte by byte., type: string, minLength: 1 }
                keys: { description: Several record keys., type: array, minItems: 1, maxItems: 1000, items: { type: string, minLength: 1 } }
                key_base64:
                  description: A key that is empty or not valid UTF-8.
                  type: string
                  pattern: "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$"
            example: { key: user-7 }
      responses:
        "200":
          description: The records are erased, unless this was a dry run.
          content:
            application/json:
              schema:
                type: object
                required: [dry_run, copies]
                properties:
                  dry_run: { type: boolean }
                  erasure: { description: "Absent in a dry run.", $ref: "#/components/schemas/Erasure" }
                  records: { description: "In a dry run, the number of records that would be erased from this stream.", $ref: "#/components/schemas/UInt64" }
                  records_complete:
                    description: False if `records` is a lower bound, because counting stops after 1 GiB or 10 seconds.
                    type: boolean
                  plan:
                    description: For a cascade, every resource that is changed, beginning with this stream.
                    type: array
                    items: { $ref: "#/components/schemas/CascadePart" }
                  copies:
                    description: |
                      The places that may still hold the data, including everything downstream of them. The list follows
                      the current resources, so it lacks the outputs of deleted ones and copies that clients made.
                    type: array
                    items: { $ref: "#/components/schemas/PossibleCopy" }
        "400": { $ref: "#/components/responses/Problem" }
        "403": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/erasures:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: listErasures
      security: [{ token: [streams:manage] }, { token: [streams:erase] }]
      tags: [streams]
      summary: List erasures
      description: |
        Returns all unfinished erasures of the stream and the last 32 completed ones, newest first. For
        `erasure-list-age`, this includes the deleted and expired streams that had this name.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of erasures.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Erasure" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/erasures:dismiss:
    parameters:
      - $ref: "#/components/parameters/stream"
    post:
      operationId: dismissErasureCopies
      security: [{ token: [streams:erase] }]
      tags: [streams]
      summary: Dismiss the copies of an erasure
      description: |
        Removes the `copies` of an erasure from its status and from the problem `erasure_incomplete`. Send this request
        after you have erased those copies yourself, or have decided to keep them. No data is erased. For the erasure of
        a view's rows, use the name of the view.
      parameters:
        - name: erasure
          in: query
          description: The ID of the erasure. Without it, the copies of all erasures of the stream are dismissed.
          schema: { $ref: "#/components/schemas/UInt64" }
      responses:
        "204": { description: The copies are dismissed. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/erasures/{erasure}:
    parameters:
      - $ref: "#/components/parameters/stream"
      - name: erasure
        in: path
        required: true
        description: The ID of the erasure.
        schema: { $ref: "#/components/schemas/UInt64" }
    get:
      operationId: getErasure
      security: [{ token: [streams:manage] }, { token: [streams:erase] }]
      tags: [streams]
      summary: Get an erasure
      description: |
        A stream removes erased records in order. Any ID before the last 32 completed erasures is therefore reported as
        `done`, with a `warning` and without its times and key count, unless it still has `copies` or unfinished parts of a
        cascade. IDs are request times, so one from more than a minute before the stream's creation gets a 404. The status
        stays available for `erasure-list-age` if the stream is deleted or expires.
      responses:
        "200":
          description: The erasure.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Erasure" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/table:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: getTable
      security: [{ token: [streams:read] }]
      tags: [streams]
      summary: Get the columns and the status of a table
      description: |
        Returns the columns that a source has declared for the stream, and the status of its rows if the stream is a
        table. Read the rows with the [routes of a view](#/paths/~1v1~1views~1{view}~1rows/get).
      responses:
        "200":
          description: The status.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TableStatus" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/tier:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: getTier
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: Get the tiering status
      description: Shows which records are in object storage. The request also works while the bucket is unavailable.
      responses:
        "200":
          description: The status.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/TierStatus" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/rejections:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: listStreamRejections
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: List the rejected appends of a stream
      description: |
        Returns one item for each combination of error code, token and user agent, newest first. Each node keeps up to
        30 for a stream, in memory and for a day. The stream need not exist if appends to its name were rejected.

        The list omits requests with a missing or unknown token, failed conditional appends, and the fencing and ordering
        errors of producers. It includes accepted requests in which a tenth or more of the records went to the `dead_letter`
        stream, with the error of the first one. A token that can only append sees only its own rejections.
      responses:
        "200":
          description: The rejections of all nodes.
          content:
            application/json:
              schema:
                type: object
                required: [items, missing_nodes]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/StreamRejection" }
                  missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/resources:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: listStreamResources
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: List the readers and writers of a stream
      description: |
        Returns the queries, views, connectors, inboxes and subscriptions that read or write the stream. Resources that
        the token cannot access are omitted.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of resources.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/StreamResource" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/shards:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: listShards
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [streams]
      summary: List shards
      description: Returns the shards (partitions) of the stream with their key ranges, offsets, sizes and owner nodes.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of shards, sorted by index.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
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
      summary: Trim a shard
      description: |
        Deletes the records of one shard before the given offset or time. The `earliest` offset of the shard advances
        immediately, and disk space is reclaimed later. An offset below `earliest` has no effect. An offset beyond the
        tail returns 416 `beyond_tail`. So does a cursor that had passed records which a restore lost; the `cursor` in
        that problem continues with the first record appended after the restore.

        The request requires `force=true` in the same cases as a trim of the whole stream.
      parameters:
        - $ref: "#/components/parameters/force"
        - $ref: "#/components/parameters/dryRun"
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
                  description: |
                    Delete the records before this offset or time (`@TIME`). Use `tail` to delete all records.
                  anyOf:
                    - { $ref: "#/components/schemas/Offset" }
                    - { $ref: "#/components/schemas/AtTime" }
                    - { enum: [tail] }
            example: { before: "500" }
      responses:
        "200":
          description: The earliest offset of the shard after the trim.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Trimmed" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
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
      summary: Append records
      description: |
        Appends (produces) one or more records. The server returns 200 only after the records are durable, and readers
        cannot see them before then.

        Records with the same key go to the same shard, in order. All records without a key in one request go to a
        single shard, and the next request uses a different shard. A retry that has producer headers or an idempotency
        key goes to the same shard as the original request.

        A batch is atomic within each shard, but not across shards. If only some shards accept their records, the server
        returns `partly_applied`, and the `shards` field of the error lists the result for each shard. You can then
        retry the request with the same producer headers or idempotency key without creating duplicates.
        In a cluster, records for one shard that exceed the NATS `max_payload` are stored in several parts, and can also
        be partly applied.

        With `stream=true`, the server appends lines as they arrive. See
        [Upload lines as records](#/paths/~1v1~1streams~1{stream}~1records/put).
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
        - $ref: "#/components/parameters/streamClosed"
        - $ref: "#/components/parameters/streamSeq"
        - $ref: "#/components/parameters/create"
        - $ref: "#/components/parameters/createContentType"
        - $ref: "#/components/parameters/createExpiresAt"
        - $ref: "#/components/parameters/createIdleTTL"
        - $ref: "#/components/parameters/createCloseAfter"
        - $ref: "#/components/parameters/appendFormat"
        - $ref: "#/components/parameters/appendKey"
        - $ref: "#/components/parameters/appendDeadLetter"
        - $ref: "#/components/parameters/deduplicate"
      requestBody: &records
        required: true
        description: |
          The body must contain at least one record. The content type determines how the server interprets it, unless
          the URL has `format` or `split`:

          - Other names for NDJSON, such as `application/jsonl`, are also accepted.
          - Other JSON media types, such as `application/ld+json`, are treated as JSON. The media type is stored in the
            `content-type` header of the record.
          - JSON text sequences (`application/json-seq`) are rejected with 415.
          - Without a content type, an object or array is treated as JSON, and a body with one object per line is
            treated as NDJSON.
          - Any other body is stored as opaque bytes with its content type. The response reports that type in `kept_as`.

          A request with `ce-*` headers is a CloudEvent in binary mode. Its attributes become record headers and keep
          the `ce-` prefix. `ce-partitionkey` becomes the key, and the body becomes the value, whether or not it is
          JSON.
        content:
          application/json:
            # The `allOf` wrappers are redundant, but without them openapi-python-client generates a broken append.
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
              maxItems: 500000
              allOf: [ { items: { $ref: "#/components/schemas/CloudEvent" } } ]
          application/octet-stream:
            schema: { type: string, format: binary, minLength: 1 }
      responses: &appended
        "200":
          description: The records were appended and are durable.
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
      summary: Upload lines as records
      description: |
        Appends each line of the request body as a record, in order, a few milliseconds after the line arrives. The body
        can have any length, so you can use `curl -T FILE` or `tail -f FILE | curl -T -`. `POST` with `stream=true` is
        equivalent. Without a content type, a line that is a JSON object or array is stored as JSON, and any other line
        is stored as text.

        The server responds when the body ends. If the upload fails before then, the error reports the progress: `lines`
        is the number of lines processed from the start of the body, and `appended` is the number of records that those
        lines produced.

        If the upload has an `Idempotency-Key`, you can resend the entire body with the same key for one day. The server
        skips the lines that it has already appended, regardless of how the first request ended.
      parameters:
        - $ref: "#/components/parameters/stream_"
        - $ref: "#/components/parameters/keyPointer"
        - $ref: "#/components/parameters/recordKey"
        - $ref: "#/components/parameters/recordHeader"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/contentEncoding"
        - $ref: "#/components/parameters/streamClosed"
        - $ref: "#/components/parameters/create"
        - $ref: "#/components/parameters/createContentType"
        - $ref: "#/components/parameters/createExpiresAt"
        - $ref: "#/components/parameters/createIdleTTL"
        - $ref: "#/components/parameters/createCloseAfter"
      requestBody: &lines
        description: One record per line. An empty body is accepted, because a pipe may produce no lines.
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
      summary: Read records
      description: |
        Reads records from all shards of the stream. Records are ordered within each shard, but not across shards. A
        stream with more than 64 shards returns 400 `too_many_shards`; read each of its shards separately with
        [Read records from a shard](#/paths/~1v1~1streams~1{stream}~1shards~1{shard}~1records/get).

        The start position comes from `Last-Event-ID` if it is present, then from `cursor`, then from `from`. There
        are five ways to read:

        - **JSON page.** This is the default.
        - **Long poll.** With `wait`, the server holds the request until records are available and then returns a JSON
          page.
        - **NDJSON.** Send `Accept: application/x-ndjson` to get one record per line. With `live=ndjson`, the response
          stays open and delivers new records.
        - **Server-sent events (SSE).** Send `Accept: text/event-stream` or set `live=sse`.
        - **Export.** `format=ndjson` or `format=csv` returns the stream up to its current tail in one response, for tools
          that cannot set headers.

        In an SSE response, the `id` of each event is a cursor. The server sends a comment line as a heartbeat after 15
        seconds of inactivity. The events are:

        - `open` is the first event.
        - `record` contains one record. With `event=message`, this event is named `message` instead.
        - `batch` contains an array of records. It replaces `record` if you set `batch=true`.
        - `gap` reports records that were trimmed before the client could read them.
        - `checkpoint` reports a new cursor when the position has advanced but no record matched the filter. It is sent
          at most once every 15 seconds.
        - `skipped` reports a record for which `where` or `select` raised an error.
        - `warning` reports a likely mistake in `where` or `select`, such as a field that never occurred.
        - `problem` reports an error just before the server closes the connection. Its `retry:` field specifies when to
          reconnect.
        - `end` means that no more records will follow. Its reason is `limit`, `until`, `closed` or `deleted`. A client
          that reconnects after this event receives 204.

        With a SQL filter, NDJSON has the lines `{"skipped":{…}}` and `{"warning":{"message":"…"}}` among its records,
        and `{"problem":{…}}` before the response is aborted. Blank lines are heartbeats.
      parameters: &read
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/maxBytes"
        - $ref: "#/components/parameters/wait"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/where"
        - $ref: "#/components/parameters/select"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/incarnation"
        - $ref: "#/components/parameters/live"
        - $ref: "#/components/parameters/event"
        - $ref: "#/components/parameters/batch"
        - $ref: "#/components/parameters/lastEventID"
        - $ref: "#/components/parameters/lastEventIDInQuery"
        - $ref: "#/components/parameters/ticket"
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/exportFormat"
        - $ref: "#/components/parameters/escapeFormulas"
      responses: &page
        "200":
          description: A page of records, or a streaming response.
          headers:
            ETag:
              description: Present if the page ends before the tail. It is weak if the page may be compressed.
              schema: { type: string }
            Millrace-Cursor:
              description: For NDJSON and CSV responses, the cursor from which to continue reading.
              schema: { type: string }
            Millrace-Up-To-Date:
              description: For NDJSON and raw values, whether the response reaches the end. If it is false, continue even after an empty response.
              schema: { type: string, enum: ["true", "false"] }
            Millrace-Closed:
              description: For NDJSON and raw values, present if the stream is closed and no records follow this response.
              schema: { type: string, enum: ["true"] }
            Millrace-Skipped-Count:
              description: For raw values and CSV, the number of records for which `where` or `select` raised an error.
              schema: { type: integer }
            Millrace-Skipped:
              description: For raw values and CSV, the first of those records, as a JSON array of SkippedRecord.
              schema: { type: string }
            Millrace-Warnings:
              description: For raw values and CSV, the first warnings about `where` and `select`, as a JSON array of strings.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Page" }
            application/x-ndjson:
              schema: { description: One record per line., type: string }
            text/csv:
              schema: { description: "With `format=csv`, a header line and one line for each record.", type: string }
            text/event-stream:
              schema: { $ref: "#/components/schemas/Event" }
            application/octet-stream:
              schema: { description: Record values only. Available only if the stream has a single shard., type: string, format: binary }
        "204": { description: The event stream has ended permanently. Do not reconnect. }
        "304": { description: The page has not changed. Its ETag matches `If-None-Match`. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/records:
    get:
      operationId: readStreams
      security: [{ token: [streams:read] }]
      tags: [records]
      summary: Read several streams
      description: |
        Reads a list of streams or all streams with a prefix, including streams that are created later. Set exactly one of
        `streams` and `prefix`. The token must be allowed to read every listed stream. A prefix selects only the streams
        that the token may read. The selected streams can have at most 500 shards in total and 64 each; beyond that, the
        read fails with `too_many_shards`. Closed streams under a prefix do not count towards the 500.

        The response is a JSON page, server-sent events or live NDJSON. Each has the events of `StreamEvent`. A live
        response begins with `open`, and every event has a cursor (the SSE `id`) that resumes exactly after it. When all
        listed streams are closed and read, a live response sends `end`, and a page has `closed`.
      parameters:
        - name: streams
          in: query
          description: Stream names, separated by commas. The streams need not exist yet.
          schema: { type: string }
        - name: prefix
          in: query
          description: The start of the stream names. An empty prefix selects all streams except `_audit`.
          schema: { type: string }
        - name: from
          in: query
          description: |
            Where to start in the streams that exist now: `earliest` (the default), `tail`, `-N` for the last N records of
            each shard, or `@TIME`. Streams that are created later are read from their start.
          schema: { type: string }
        - name: cursor
          in: query
          description: The cursor of an earlier read with the same `streams` or `prefix`. Overrides `from`.
          schema: { type: string }
        - name: limit
          in: query
          description: The maximum number of records in a page.
          schema: { type: integer, minimum: 1, maximum: 10000, default: 1000 }
        - $ref: "#/components/parameters/maxBytes"
        - $ref: "#/components/parameters/wait"
        - $ref: "#/components/parameters/live"
        - $ref: "#/components/parameters/event"
        - $ref: "#/components/parameters/lastEventID"
        - $ref: "#/components/parameters/lastEventIDInQuery"
        - $ref: "#/components/parameters/ticket"
      responses:
        "200":
          description: Events of the selected streams.
          content:
            application/json:
              schema:
                type: object
                required: [events, cursor, up_to_date]
                properties:
                  events:
                    type: array
                    items: { $ref: "#/components/schemas/StreamEvent" }
                  cursor: { description: The position after this page., type: string }
                  up_to_date: { description: Whether the page reached the tail of every stream., type: boolean }
                  closed: { description: Present if all listed streams are closed and no events follow., type: boolean }
            application/x-ndjson:
              schema: { type: string, description: "One event per line, with the fields `event` and `cursor`. Blank lines are heartbeats." }
            text/event-stream:
              schema: { type: string, description: Server-sent events. The event's name replaces the field `event`. }
        "204": { description: "`Last-Event-ID` is the ID of the `end` event." }
        "400": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/keys/{key}:
    parameters:
      - $ref: "#/components/parameters/stream"
      - name: key
        in: path
        required: true
        description: The record key, percent-encoded.
        schema: { type: string }
    get:
      operationId: getLastRecord
      security: [{ token: [streams:read] }]
      tags: [records]
      summary: Get the last record of a key
      description: |
        Returns the last record with this key in the shard that the key maps to, or 404 `record_not_found`. The search goes
        backward from the tail. A single server uses the key index. A cluster scans the records, and fails with
        `deadline_exceeded` after 30 seconds.
      parameters:
        - name: shard
          in: query
          description: Search this shard instead, for records that were appended to a chosen shard.
          schema: { type: integer, minimum: 0, maximum: 1023 }
      responses:
        "200":
          description: The record.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Record" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/records:browse:
    parameters:
      - $ref: "#/components/parameters/stream"
    get:
      operationId: browseStream
      security: [{ token: [streams:read] }]
      tags: [records]
      summary: Browse records by time
      description: |
        Returns one page of records from all shards, merged by timestamp, going backward or forward from a position.
        Without parameters, it returns the last 50 records of the stream, newest first. A stream with more than 64 shards
        requires `shard`.

        A page holds about 1 MiB at most, and one request scans a limited amount of data. A page can therefore be short,
        or empty if `key` or `where` is set, although more records follow. Use `has_older` and `has_newer` to detect the ends.
      parameters:
        - name: direction
          in: query
          description: "`backward` returns the records before the position, newest first. `forward` returns those from the position on, oldest first."
          schema: { enum: [backward, forward], default: backward }
        - name: from
          in: query
          description: |
            The position: `tail`, `earliest`, a time (`@TIME`), or an offset if only one shard is read. The default is
            `tail` going backward and `earliest` going forward. Records that were trimmed are skipped, and an
            offset beyond the tail returns 416 `beyond_tail`.
          schema: { type: string }
        - name: cursor
          in: query
          description: The `older` or `newer` cursor of an earlier page with the same `shard`. Overrides `from`.
          schema: { type: string }
        - name: shard
          in: query
          description: Read only this shard.
          schema: { type: integer, minimum: 0, maximum: 1023 }
        - $ref: "#/components/parameters/key"
        - name: where
          in: query
          description: |
            Return only records that match this SQL condition, such as `total > 100`. It has the same rules as in an
            ordinary read, and scanned bytes count against the token's byte rate.
          schema: { type: string, minLength: 1 }
        - $ref: "#/components/parameters/select"
        - name: limit
          in: query
          description: The maximum number of records to return.
          schema: { type: integer, minimum: 1, maximum: 1000, default: 50 }
      responses:
        "200":
          description: A page of records.
          content:
            application/json:
              schema:
                type: object
                required: [records, scanned_records, remaining_records, older, newer, has_older, has_newer]
                properties:
                  records:
                    type: array
                    items: { $ref: "#/components/schemas/Record" }
                  skipped:
                    description: The records for which `where` or `select` raised an error. Absent if there are none.
                    type: array
                    items: { $ref: "#/components/schemas/SkippedRecord" }
                  warnings:
                    description: Likely mistakes in `where` or `select`, judged by the records that this request read. Absent if there are none.
                    type: array
                    items: { type: string }
                  scanned_records:
                    description: The number of records between `older` and `newer`, whether they match or not.
                    $ref: "#/components/schemas/UInt64"
                  remaining_records:
                    description: The number of records that follow this page in the direction of travel, whether they match or not.
                    $ref: "#/components/schemas/UInt64"
                  older: { description: The cursor before this page. Pass it with `direction=backward`., type: string }
                  newer:
                    description: |
                      The cursor after this page. Pass it with `direction=forward`, or to a live read of the same stream
                      or shard.
                    type: string
                  has_older: { description: "Whether there are records before `older`, whether they match or not.", type: boolean }
                  has_newer: { description: "Whether there are records after `newer`, whether they match or not.", type: boolean }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/streams/{stream}/shards/{shard}/records:
    parameters:
      - $ref: "#/components/parameters/stream"
      - $ref: "#/components/parameters/shard"
    post:
      operationId: appendToShard
      security: [{ token: [streams:append] }]
      tags: [records]
      summary: Append records to a shard
      description: |
        Works like [Append records](#/paths/~1v1~1streams~1{stream}~1records/post), but appends all records to this
        shard regardless of their keys.

        Use `If-Match` for a conditional append, which succeeds only if the tail of the shard is at the given offset. If
        a producer skips sequence numbers, this operation always returns 409 `sequence_gap`, regardless of the size of
        the gap.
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
        - $ref: "#/components/parameters/streamClosed"
        - $ref: "#/components/parameters/streamSeq"
        - $ref: "#/components/parameters/appendFormat"
        - $ref: "#/components/parameters/appendKey"
        - $ref: "#/components/parameters/appendDeadLetter"
        - $ref: "#/components/parameters/deduplicate"
      requestBody: *records
      responses: *appended
    put:
      operationId: uploadToShard
      security: [{ token: [streams:append] }]
      tags: [records]
      summary: Upload lines to a shard
      description: |
        Works like [Upload lines as records](#/paths/~1v1~1streams~1{stream}~1records/put), but appends all records to
        this shard regardless of their keys.
      parameters:
        - $ref: "#/components/parameters/stream_"
        - $ref: "#/components/parameters/keyPointer"
        - $ref: "#/components/parameters/recordKey"
        - $ref: "#/components/parameters/recordHeader"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/contentEncoding"
        - $ref: "#/components/parameters/streamClosed"
      requestBody: *lines
      responses: *appended
    get:
      operationId: readShard
      security: [{ token: [streams:read] }]
      tags: [records]
      summary: Read records from a shard
      description: |
        Reads the records of one shard in order. This operation works like
        [Read records](#/paths/~1v1~1streams~1{stream}~1records/get), and `from` and `until` also accept offsets.

        To receive only the values, send `Accept: application/octet-stream;framing=newline` for one value per line, or
        use `framing=length` to prefix each value with its length as a four-byte big-endian integer. Newline framing
        returns 406 `opaque_values` if the records include opaque (non-JSON) values.
      parameters: *read
      responses:
        "200":
          description: A page of records, or a streaming response.
          headers:
            ETag:
              description: Present if the page ends before the tail. It is weak if the page may be compressed.
              schema: { type: string }
            Millrace-Cursor:
              description: For NDJSON, CSV and octet-stream responses, the cursor from which to continue reading.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Page" }
            application/x-ndjson:
              schema: { description: One record per line., type: string }
            text/csv:
              schema: { description: "With `format=csv`, a header line and one line for each record.", type: string }
            text/event-stream:
              schema: { $ref: "#/components/schemas/Event" }
            application/octet-stream:
              schema: { description: Record values only., type: string, format: binary }
        "204": { description: The event stream has ended permanently. Do not reconnect. }
        "304": { description: The page has not changed. Its ETag matches `If-None-Match`. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "416": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/stream/{stream}:
    parameters:
      - name: stream
        in: path
        required: true
        description: |
          The path of the stream, which may contain slashes. The path `chat/42` is the stream `chat~42` in the native API
          and in scopes. Paths below `__ds`, the protocol's optional subscriptions, return 501. Segments with characters
          that a name cannot have are escaped, so `chat/user:42` is `chat~~user_3A42`.
        schema: { type: string, pattern: "^[^~]{1,255}$" }
        example: orders
    put:
      operationId: createDurableStream
      security: [{ token: [streams:create] }, { token: [streams:manage] }]
      tags: [durable-streams]
      summary: Create or fork a stream
      description: |
        Creates a stream with one shard and no retention limit. `Content-Type` becomes its fixed content type; the default
        is `application/octet-stream`. A body or `Stream-Closed` also requires the scope `streams:append`, and a fork
        requires `streams:read` for its source. At the limit of streams, the response is 429.
      parameters:
        - name: Stream-TTL
          in: header
          description: The stream is deleted after this many seconds without a read or an append.
          schema: { type: integer, minimum: 0, maximum: 315360000 }
        - name: Stream-Close-After
          in: header
          description: The stream is closed after this many seconds without an append. This extends the protocol.
          schema: { type: integer, minimum: 1, maximum: 315360000 }
        - name: Stream-Expires-At
          in: header
          description: The RFC 3339 time at which the stream is deleted. It excludes `Stream-TTL`.
          # With `format: date-time` in a header, openapi-python-client would omit the whole operation.
          schema: { type: string, examples: ["2100-01-01T00:00:00Z"] }
        - name: Stream-Closed
          in: header
          description: With `true`, the body is the last data, and the stream is closed. Other values are ignored.
          schema: { type: string }
        - name: Stream-Forked-From
          in: header
          description: The URL path of the stream to fork, such as `/v1/stream/chat/42`. A fork inherits up to 64 MiB.
          schema: { type: string }
        - name: Stream-Fork-Offset
          in: header
          description: The offset in the source at which the inherited data ends. The default is the tail.
          schema: { type: string }
        - name: Stream-Fork-Sub-Offset
          in: header
          description: The number of JSON messages, or else bytes, to inherit from the append after that offset.
          schema: { type: integer, minimum: 0 }
      requestBody:
        description: The first data of the stream. It is ignored if the stream exists.
        content:
          application/json:
            schema: {}
            example: [{ n: 1 }, { n: 2 }]
          "*/*":
            schema: { type: string, format: binary }
      responses:
        "200":
          description: The stream exists with the same content type, expiry, closed state and source.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
            Stream-TTL: { $ref: "#/components/headers/StreamTTL" }
            Stream-Expires-At: { $ref: "#/components/headers/StreamExpiresAt" }
        "201":
          description: The stream was created.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
            Stream-TTL: { $ref: "#/components/headers/StreamTTL" }
            Stream-Expires-At: { $ref: "#/components/headers/StreamExpiresAt" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    post:
      operationId: appendToDurableStream
      security: [{ token: [streams:append] }]
      tags: [durable-streams]
      summary: Append to or close a stream
      description: |
        `Content-Type` must match the stream's. In a stream of `application/json`, each element of an array becomes one
        record. A producer starts each epoch with `Producer-Seq: 0`. A gap returns 409 with `Producer-Expected-Seq` and
        `Producer-Received-Seq`, and an old epoch returns 403 with the current `Producer-Epoch`.
        The `charset` may differ from the stream's if the body is plain ASCII and both charsets extend ASCII.
      parameters:
        - name: Stream-Closed
          in: header
          description: With `true`, the body is the last data, and the stream is closed. Other values are ignored.
          schema: { type: string }
        - name: Stream-Seq
          in: header
          description: The append succeeds only if this value is greater, byte by byte, than the stream's previous one.
          schema: { type: string, minLength: 1, maxLength: 255 }
        - $ref: "#/components/parameters/producerID"
        - $ref: "#/components/parameters/producerEpoch"
        - $ref: "#/components/parameters/producerSeq"
        - $ref: "#/components/parameters/contentEncoding"
      requestBody:
        description: The data. It may be empty only with `Stream-Closed`.
        content:
          application/json:
            schema: {}
            example: [{ n: 1 }, { n: 2 }]
          "*/*":
            schema: { type: string, format: binary }
      responses:
        "200":
          description: A producer's data was appended. `Producer-Epoch` and `Producer-Seq` confirm its position.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
        "204":
          description: The data was appended without a producer, the request was a duplicate, or it only closed the stream.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: readDurableStream
      security: [{ token: [streams:read] }]
      tags: [durable-streams]
      summary: Read or follow a stream
      description: |
        Returns about 1 MiB at most: an array for a stream of `application/json`, and otherwise the concatenated bytes.
        With `live=sse`, the response consists of `data` events, each followed by a `control` event. Unknown query
        parameters are ignored.
      parameters:
        - name: offset
          in: query
          description: A `Stream-Next-Offset`, `-1` for the beginning, or `now` for the tail. A live read requires it.
          schema: { type: string, pattern: "^(-1|now|[0-9a-f]{16}(_[0-9a-f]{16}){1,2})$" }
        - name: live
          in: query
          description: Whether to wait for data, by default up to 20 seconds, or to follow the stream with server-sent events.
          schema: { type: string, enum: [long-poll, sse] }
        - name: cursor
          in: query
          description: The `Stream-Cursor` of the previous response.
          schema: { type: string }
        - name: Last-Event-ID
          in: header
          description: With `live=sse`, the ID of the last event received. It replaces `offset`.
          schema: { type: string }
        - name: If-None-Match
          in: header
          description: The `ETag` of an earlier response.
          schema: { type: string }
        - $ref: "#/components/parameters/ticket"
      responses:
        "200":
          description: The data, with the stream's content type, or an event stream.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Up-To-Date: { $ref: "#/components/headers/StreamUpToDate" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
            Stream-Cursor: { $ref: "#/components/headers/StreamCursor" }
          content:
            "*/*":
              schema: {}
            # openapi-python-client ignores `*/*`, and would parse the data as an error.
            application/octet-stream:
              schema: { type: string, format: binary }
        "204":
          description: A long poll received no data, or `Last-Event-ID` is that of the last event of a closed stream.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Up-To-Date: { $ref: "#/components/headers/StreamUpToDate" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
            Stream-Cursor: { $ref: "#/components/headers/StreamCursor" }
        "304": { description: The response would be the same as the one with this ETag. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    head:
      operationId: describeDurableStream
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [durable-streams]
      summary: Get a stream's tail and settings
      description: This request does not restart the stream's TTL.
      responses:
        "200":
          description: The stream exists. `Content-Type` is its content type.
          headers:
            Stream-Next-Offset: { $ref: "#/components/headers/StreamNextOffset" }
            Stream-Closed: { $ref: "#/components/headers/StreamClosed" }
            Stream-TTL: { $ref: "#/components/headers/StreamTTL" }
            Stream-Expires-At: { $ref: "#/components/headers/StreamExpiresAt" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteDurableStream
      security: [{ token: [streams:manage] }]
      tags: [durable-streams]
      summary: Delete a stream and keep its forks
      description: While forks of the stream exist, its path returns 410 and cannot be created again.
      parameters:
        - name: force
          in: query
          description: Whether to delete the stream although subscriptions or connectors use it.
          schema: { type: boolean }
      responses:
        "204": { description: The stream was deleted. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/sql:
    post:
      operationId: runSQL
      security: [{ token: ["sql:run"] }]
      tags: [sql]
      summary: Run a SQL statement
      description: |
        Runs one read-only `SELECT` in PostgreSQL's syntax. Each stream is a table, and the top-level fields of its
        JSON values are columns. The columns `_key`, `_time`, `_shard`, `_offset`, `_headers` and `_value` hold the rest
        of a record, and conditions on the first four use indexes. The statement sees the records that existed when it
        started. The token also needs `streams:read` for each stream.

        The body is a JSON object or the statement itself, so plain `curl -d 'SELECT …'` works.

        A JSON result can have 10,000 rows and 32 MiB. A larger one is an error, so use one of the other formats, which
        are streamed. If a statement fails after its response has started, NDJSON ends with the line `{"problem":…}`,
        and both NDJSON and CSV responses are aborted, which HTTP clients report as an error.

        The name of a view means its rows, all as of one moment.

        **Preview.** If the body has any field of a [continuous query](#/components/schemas/QuerySettings) other than
        `sql`, the statement runs as that query would over the existing records, and all its windows then close. Nothing
        is written, so `into` and `dead_letter` have no effect. Rejected records are reported in `warnings`.
        A preview or live statement treats only the inputs in `tables` as tables, even if they are views.

        **Live.** With `live=sse` or `live=ndjson`, the statement runs as a temporary query, or as a temporary view if it
        aggregates without a window, has `per` or `refresh`, or has a table as its source, until the client disconnects.
        Each result is a `record` event, or a line, with `key`
        and `value`, as for [the rows of a view](#/paths/~1v1~1views~1{view}~1rows/get). `ready` follows once the existing
        records have been processed, and `warning` reports rejected records. The response cannot be resumed.

        A node runs at most 4 previews and 16 live statements at once, and then returns 429 `sql_busy`. A preview can run
        for 30 seconds and produce 32 MiB.

        The statement is cancelled when the client disconnects.
      parameters:
        - name: live
          in: query
          description: Keep running the statement over new records, and deliver its results as server-sent events or NDJSON.
          schema: { enum: [sse, ndjson] }
        - $ref: "#/components/parameters/fresh"
        - $ref: "#/components/parameters/resultFormat"
        - $ref: "#/components/parameters/escapeFormulas"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [sql]
              additionalProperties: false
              properties:
                sql: { description: The statement., type: string }
                params:
                  description: The values of named parameters (`:name`) as an object, or of positional ones (`?`) as an array.
                  # With `oneOf`, the TypeScript client of openapi-generator would send an empty object instead.
                  if: { type: object }
                  else: { type: array }
                start: { $ref: "#/components/schemas/QueryStart" }
                join: { $ref: "#/components/schemas/QueryJoins" }
                dead_letter: { $ref: "#/components/schemas/DeadLetter" }
                into: { $ref: "#/components/schemas/QueryOutput" }
                key: { $ref: "#/components/schemas/QueryKey" }
                window: { $ref: "#/components/schemas/QueryWindow" }
                time: { $ref: "#/components/schemas/QueryTime" }
                lateness: { $ref: "#/components/schemas/QueryLateness" }
                idle: { $ref: "#/components/schemas/QueryIdle" }
                keep: { $ref: "#/components/schemas/ViewKeep" }
                refresh: { $ref: "#/components/schemas/ViewRefresh" }
                tables: { $ref: "#/components/schemas/QueryTables" }
                per: { $ref: "#/components/schemas/ViewPer" }
            example: { sql: "SELECT count(*) AS orders FROM orders WHERE total > :least", params: { least: 100 } }
          text/plain:
            schema: { type: string }
            example: SELECT count(*) AS orders FROM orders
      responses: &result
        "200":
          description: The result.
          headers:
            Millrace-Warnings:
              description: The warnings of an NDJSON or CSV result of up to 256 KiB, as a JSON array of strings.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/SQLResult" }
            application/x-ndjson:
              schema: { description: "One JSON object for each row, keyed by column name.", type: string }
            text/csv:
              schema:
                description: A header line and the rows. Text that a spreadsheet would run as a formula gets a leading apostrophe by default.
                type: string
            text/event-stream:
              schema:
                description: |
                  Server-sent events with JSON data. `columns` has the column names, and `rows` has an array of rows. Four
                  times a second, `progress` has `scanned` and `remaining_records`. The last event is `end`, with the
                  other fields of a JSON result, or `problem`.
                type: object
        "400": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getSQLResult
      security: [{ token: ["sql:run"] }]
      tags: [sql]
      summary: Get the result of a SQL statement
      description: |
        Works like [Run a SQL statement](#/paths/~1v1~1sql/post) without previews and live statements, and takes the
        statement from the URL. pandas, DuckDB and spreadsheets can load that URL with `format=csv` or `format=ndjson`.

        `HEAD` checks the statement without computing its result, and reports no length. `Range` is ignored.

        A request that another site may have caused, such as through an image or a link, gets 403 `foreign_origin` unless
        it has a ticket or comes from an origin in `--cors-origins`.
      parameters:
        - name: sql
          in: query
          required: true
          description: The statement.
          schema: { type: string }
          example: SELECT count(*) AS orders FROM orders
        - name: params
          in: query
          description: The values of named parameters (`:name`) as a JSON object, or of positional ones (`?`) as a JSON array.
          # openapi-python-client confuses a parameter of this name with its own variable, and then sends a wrong value
          # in every request. It omits a parameter that has `content`, unless that is defined under `components`.
          content: { text/plain: { schema: { type: string } } }
        - $ref: "#/components/parameters/resultFormat"
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/fresh"
        - $ref: "#/components/parameters/ticket"
      responses: *result

  /v1/queries:
    get:
      operationId: listQueries
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: List queries
      description: Returns the settings and the current status of each query.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only queries whose names start with this prefix.
          schema: { type: string }
      responses:
        "200":
          description: A page of queries, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/ContinuousQuery" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/queries/{query}:
    parameters:
      - $ref: "#/components/parameters/query"
    put:
      operationId: ensureQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Create a query
      description: |
        Creates a continuous query, which runs a `SELECT` over its input streams and appends each result row to the
        stream `into`, exactly once. The statement runs once for each source record, or once for each window if `window`
        is set. The streams `into` and `dead_letter` are created if they do not exist.

        The token also needs `streams:read` for every input and `streams:append` for every output.

        Exceeding the token's limit `queries` or `streams` returns 429 `quota_full`.

        A statement that cannot be maintained correctly returns 422 `invalid_sql` with advice.
        This operation is idempotent: if the query exists, the server returns 200 if the settings match,
        or 409 `exists_differently` with the names of the fields that differ.
      parameters:
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/QuerySettings" }
            examples:
              lookup:
                value:
                  sql: SELECT o.id, o.total, u.name FROM orders o LEFT JOIN users u ON u.id = o.user
                  join: { users: { latest: true } }
                  into: orders.named
              absence:
                value:
                  sql: SELECT o.id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM payments p WHERE p.order_id = o.id)
                  join: { payments: { before: 0s, after: 15m } }
                  into: orders.unpaid
              window:
                value:
                  sql: SELECT iso(:start) AS minute, page, count(*) AS n FROM clicks GROUP BY page ORDER BY n DESC LIMIT 3
                  window: { size: 1m }
                  time: ts
                  lateness: 5s
                  into: clicks.hot
                  dead_letter: { stream: clicks.late }
      responses:
        "200": { $ref: "#/components/responses/Query" }
        "201":
          description: The query was created.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The path of the query.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ContinuousQuery" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Get a query
      description: Returns the settings and the current status of the query.
      responses:
        "200": { $ref: "#/components/responses/Query" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Update a query
      description: |
        Changes `lateness`, `idle` or `dead_letter`, and keeps the state and position. Closed windows stay closed.
        The token needs the same scopes as for creating the query.
      parameters:
        - $ref: "#/components/parameters/ifMatchQuery"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/QueryPatch" }
            example: { lateness: 1m }
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/QueryPatch" }
            example: { lateness: 1m }
      responses:
        "200": { $ref: "#/components/responses/Query" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Delete a query
      description: |
        Deletes the query and its state. Its output streams and their records are kept.
      parameters:
        - $ref: "#/components/parameters/ifMatchQuery"
      responses:
        "204": { description: The query was deleted. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/queries/{query}:pause:
    parameters:
      - $ref: "#/components/parameters/query"
    post:
      operationId: pauseQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Pause a query
      description: |
        Stops the query from reading its inputs. Its state and position are kept.
      responses:
        "200": { $ref: "#/components/responses/Query" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/queries/{query}:resume:
    parameters:
      - $ref: "#/components/parameters/query"
    post:
      operationId: resumeQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Resume a query
      description: |
        Continues a paused or failed query where it stopped. The token needs the same scopes as for creating it.
      parameters:
        - $ref: "#/components/parameters/skip"
      responses:
        "200": { $ref: "#/components/responses/Query" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/queries/{query}:reset:
    parameters:
      - $ref: "#/components/parameters/query"
    post:
      operationId: resetQuery
      security: [{ token: [queries:manage] }]
      tags: [queries]
      summary: Reset a query
      description: |
        Discards the state and position of the query, which then runs again from `start`. Earlier output is not removed,
        so the output stream receives those results a second time. The token needs the same scopes as for creating it.
        Recreating a missing stream beyond the token's limit `streams` returns 429 `quota_full`.

        The request requires `force=true` if the output stream has ever had records, if the query starts at `tail`, or if
        an input that is not a table has lost records since the query's start.
      parameters:
        - $ref: "#/components/parameters/force"
      responses:
        "200": { $ref: "#/components/responses/Query" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views:
    get:
      operationId: listViews
      security: [{ token: [queries:manage] }, { token: [streams:read] }]
      tags: [views]
      summary: List views
      description: Returns the settings and the current status of each view.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only views whose names start with this prefix.
          schema: { type: string }
      responses:
        "200":
          description: A page of views, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/ContinuousQuery" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}:
    parameters:
      - $ref: "#/components/parameters/view"
    put:
      operationId: ensureView
      security: [{ token: [queries:manage] }]
      tags: [views]
      summary: Create a view
      description: |
        Creates a materialized view: a table that always equals its statement run over all records that it has accepted,
        or over the current rows of its `tables`.
        The view keeps its rows after the records have left the input stream. It owns a stream of the same name, which
        receives each change as a record with the key of the row. The value is the new row, or `null` for a removal.

        The token also needs `streams:read` for every input, and `streams:append` for the name of the view and for its
        dead-letter stream. If an ordinary stream has the name, the server returns 409 `stream_in_use`.

        Exceeding the token's limit `queries` or `streams` returns 429 `quota_full`.

        A statement that cannot be maintained incrementally returns 422 `invalid_sql` with advice, unless the view has
        `refresh`. An unqualified name that could belong to several inputs is bound to the input that has the field now.
        The server may read the inputs for up to 30 seconds to find that out.

        This operation is idempotent: if the view exists, the server returns 200 if the settings match,
        or 409 `exists_differently` with the names of the fields that differ.
      parameters:
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ViewSettings" }
            examples:
              totals:
                value: { sql: "SELECT user, count(*) AS n, sum(total) AS spent FROM orders GROUP BY user" }
              latest:
                value: { sql: "SELECT * FROM users GROUP BY _key" }
              top:
                value: { sql: "SELECT user, total FROM orders ORDER BY total DESC LIMIT 3", tables: [orders], per: [user] }
              refreshed:
                value: { sql: "SELECT user, median(total) AS typical FROM orders GROUP BY user", refresh: 10s }
      responses:
        "200": { $ref: "#/components/responses/View" }
        "201":
          description: The view was created.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The path of the view.
              schema: { type: string }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ContinuousQuery" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getView
      security: [{ token: [queries:manage] }, { token: [streams:read] }]
      tags: [views]
      summary: Get a view
      description: Returns the settings and the current status of the view.
      responses:
        "200": { $ref: "#/components/responses/View" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeView
      security: [{ token: [queries:manage] }]
      tags: [views]
      summary: Update a view
      description: |
        Changes `keep`, `dead_letter` or the interval of `refresh`, and keeps the rows. The token needs the same scopes as
        for creating the view.

        Adding or removing `refresh` and changing the other fields require `rebuild=true`.
        The server then builds a new state while the current one keeps
        serving readers, and the view shows the new settings in `replacement`. When the new state has caught up,
        readers switch atomically, the differences are appended to the stream of changes, and live readers receive a
        new snapshot. A failure of either statement stops both.

        A rebuild requires `force=true` if a reset of the view would, if the new statement starts at `tail`, or if it
        removes a column that a query, view or destination mentions.
        A rebuild applies the body to the current settings and discards a pending replacement, so `{}` cancels one.
      parameters:
        - $ref: "#/components/parameters/ifMatchQuery"
        - name: rebuild
          in: query
          description: Set to `true` to compute the rows again with the changed settings.
          schema: { type: boolean, default: false }
        - $ref: "#/components/parameters/force"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ViewPatch" }
            example: { keep: 30d }
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/ViewPatch" }
            example: { keep: 30d }
      responses:
        "200": { $ref: "#/components/responses/View" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteView
      security: [{ token: [queries:manage] }]
      tags: [views]
      summary: Delete a view
      description: |
        Deletes the view, its rows and its stream of changes. If a subscription, connector or query uses that stream,
        the server returns 409 `stream_in_use`.
      parameters:
        - $ref: "#/components/parameters/ifMatchQuery"
        - name: force
          in: query
          description: Set to `true` to delete the view even if its stream is in use.
          schema: { type: boolean, default: false }
      responses:
        "204": { description: The view was deleted. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}:pause:
    parameters:
      - $ref: "#/components/parameters/view"
    post:
      operationId: pauseView
      security: [{ token: [queries:manage] }]
      tags: [views]
      summary: Pause a view
      description: |
        Stops the view from reading its inputs. Its state and position are kept.
      responses:
        "200": { $ref: "#/components/responses/View" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}:resume:
    parameters:
      - $ref: "#/components/parameters/view"
    post:
      operationId: resumeView
      security: [{ token: [queries:manage] }]
      tags: [views]
      summary: Resume a view
      description: |
        Continues a paused or failed view where it stopped. The token needs the same scopes as for creating it.
      parameters:
        - $ref: "#/components/parameters/skip"
      responses:
        "200": { $ref: "#/components/responses/View" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}:reset:
    parameters:
      - $ref: "#/components/parameters/view"
    post:
      operationId: resetView
      security: [{ token: [queries:manage] }]
      tags: [views]
      summary: Reset a view
      description: |
        Discards the rows of the view and computes them again from `start`. Records that have left the input stream no
        longer count. A pending `replacement` takes effect. The token needs the same scopes as for creating it.
        Recreating a missing stream beyond the token's limit `streams` returns 429 `quota_full`.

        The request requires `force=true` if the view starts at `tail`, or if an input that is not a table has been
        trimmed, deleted or recreated since the view's start.
      parameters:
        - $ref: "#/components/parameters/force"
      responses:
        "200": { $ref: "#/components/responses/View" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}:erase:
    parameters:
      - $ref: "#/components/parameters/view"
    post:
      operationId: eraseRow
      security: [{ token: [streams:erase] }]
      tags: [views]
      summary: Erase a row
      description: |
        Permanently erases the row with this key, its totals, and its earlier versions in the stream of the view. Readers
        of that stream receive the delete. All other rows stay, and the inputs are not changed. The bytes are removed in
        the background; get the erasure to see when that is done. After a 503, repeat the request.

        A record that the view processes later starts the row again, and so does a reset. A view over tables or with
        `refresh` would compute the row again from the records that it stores, so it returns 409 `row_recomputed` while
        the row exists.
      parameters:
        - $ref: "#/components/parameters/dryRun"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              description: Send exactly one of the fields.
              type: object
              additionalProperties: false
              minProperties: 1
              maxProperties: 1
              properties:
                key: { description: "The key of the row, as for getting that row.", type: string, minLength: 1 }
                keys: { description: The keys of several rows., type: array, minItems: 1, maxItems: 1000, items: { type: string, minLength: 1 } }
                key_base64:
                  description: A key that is empty or not valid UTF-8.
                  type: string
                  pattern: "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$"
            example: { key: ann@example.com }
      responses:
        "200":
          description: The rows are erased, unless this was a dry run.
          content:
            application/json:
              schema:
                type: object
                required: [dry_run, rows, copies]
                properties:
                  dry_run: { type: boolean }
                  rows: { description: "The number of keys that had a row.", $ref: "#/components/schemas/UInt64" }
                  erasure: { description: "Absent in a dry run.", $ref: "#/components/schemas/Erasure" }
                  copies:
                    description: The places downstream of the view that may still hold the data.
                    type: array
                    items: { $ref: "#/components/schemas/PossibleCopy" }
        "400": { $ref: "#/components/responses/Problem" }
        "403": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}/erasures/{erasure}:
    parameters:
      - $ref: "#/components/parameters/view"
      - name: erasure
        in: path
        required: true
        description: The ID of the erasure.
        schema: { $ref: "#/components/schemas/UInt64" }
    get:
      operationId: getViewErasure
      security: [{ token: [streams:manage] }, { token: [streams:erase] }]
      tags: [views]
      summary: Get an erasure of rows
      description: |
        The erasure is `done` once its bytes have left the state, the journal and the stream of the view, and it has no
        `copies`. Any ID before the last 32 completed ones is reported as `done`, with a `warning` and without times and `key_count`. An ID from
        more than a minute before the view's creation gets a 404. If the view is deleted, its unfinished and recent erasures
        stay available for `erasure-list-age`, with `stream_deleted`. The unfinished ones are then `incomplete`.
      responses:
        "200":
          description: The erasure.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Erasure" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}/rows:
    parameters:
      - $ref: "#/components/parameters/view"
    get:
      operationId: listRows
      security: [{ token: [streams:read] }]
      tags: [views]
      summary: List or follow the rows of a view or table
      description: |
        Returns a page of rows, sorted by the bytes of their keys. Without a filter, each page shows the view at one
        moment. To sort rows, use the view as a table in [SQL](#/paths/~1v1~1sql/post). The name can also be that of a stream that
        is a table.

        With `format=ndjson` or `format=csv`, the response has the values of all rows as of one moment. It has their
        keys too, unless the columns identify each row or you set `include_key=false`.

        A view that is not running returns its last committed rows if they are up to date, or with `fresh=false`. The
        response then has `Millrace-View-State`, and a SQL statement over the view has a warning.

        Reads wait until the view has applied every erasure. They return 409 if
        the view, or a view that it reads, is paused or has failed and cannot apply an erasure.

        With `live=sse`, `live=ndjson` or `Accept: text/event-stream`, the response has all current rows and then every
        later change, with no gap. To keep a copy of the view, handle these events:

        - `open` is the first event.
        - `snapshot` means that all rows follow. Clear your copy.
        - `record` has a `key` and a `value`. Store the value under the key, or remove the key if the value is `null`.
          A change also has the other fields of a record. With `event=message`, this event is named `message`.
        - `ready` ends the snapshot. Your copy now equals the view at `cursor`, and the changes continue from there.
        - `status` reports that the view has stopped or is running again. Its `state` is `paused`, `failed`, `backoff`
          or `running`, and it may have a `message`. It is also sent when its `warnings` change, which are those of a
          page.
        - `problem` reports an error just before the server closes the connection.
        - `end` means that the view was deleted. A client that reconnects after this event receives 204.

        A client that reconnects with `Last-Event-ID` or `cursor` receives only the changes that it missed. If they are
        no longer available, the server sends a new snapshot instead, and may do so in the middle of a response.
        Connected clients also receive a new snapshot when the view's statement is replaced.

        NDJSON has the lines `{"snapshot":{}}`, `{"ready":{"cursor":"…"}}` and `{"status":{"state":"…"}}` among its
        records. Blank lines are heartbeats.

        A read with `where`, `select` or a ticket with a condition is *filtered*, and differs as follows:

        - A row that stops matching is removed with the value `null`. Changes of other rows are not sent.
        - A change has only `key` and `value`, and in NDJSON also `cursor`.
        - The cursor is a checksum of your copy, so send the one that came with the last change that you applied. A
          client that reconnects receives only `ready` if its copy is still correct, and otherwise a new snapshot.
        - A row for which an expression raises an error does not match. A page reports that in `warnings`, and a live
          read in a `warning` event or line. Errors in a ticket's condition are not reported.
        - A live read can have at most 100,000 rows, and `format` is not available.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - $ref: "#/components/parameters/fresh"
        - $ref: "#/components/parameters/live"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/event"
        - $ref: "#/components/parameters/lastEventID"
        - $ref: "#/components/parameters/lastEventIDInQuery"
        - $ref: "#/components/parameters/ticket"
        - $ref: "#/components/parameters/exportFormat"
        - $ref: "#/components/parameters/escapeFormulas"
        - name: include_key
          in: query
          description: |
            With `format`, whether each row's key is the first column, `_key`. The default is `true`, unless the view selects
            all of its `GROUP BY` terms or the table's source declares a primary key. A field that has this name
            becomes `_key:1`. Pages and live reads always have the keys, and reject `false`.
          schema: { type: boolean }
        - $ref: "#/components/parameters/rowCondition"
        - $ref: "#/components/parameters/rowProjection"
        - name: params
          in: query
          description: |
            The values of the parameters in `where` and `select`, as a JSON object such as `{"id":"ada"}` for `:id`. A
            value is text, a number, a boolean or null, or an array of these for `IN (:name)`.
          # See the comment on the parameter `params` of /v1/sql.
          content: { text/plain: { schema: { type: string } } }
      responses:
        "200":
          description: A page of rows, or a live response.
          headers:
            Millrace-View-State: { $ref: "#/components/headers/ViewState" }
            Millrace-Warnings: { $ref: "#/components/headers/RowWarnings" }
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token, cursor]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/ViewRow" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
                  cursor:
                    description: |
                      The position in the view's stream of changes at which this page was read. The cursor of a filtered
                      page is valid only for a filtered live read of rows.
                    type: string
                  view_state: { $ref: "#/components/schemas/StaleViewState" }
                  warnings:
                    description: |
                      Present if a source upstream is paused or has failed, or if the rows began with trimmed input. Also
                      reports errors and likely mistakes in `where` and `select`.
                    type: array
                    items: { type: string }
            application/x-ndjson:
              schema: { description: "One event per line, or one row per line with `format=ndjson`.", type: string }
            text/csv:
              schema: { description: A header line and all rows., type: string }
            text/event-stream:
              schema: { $ref: "#/components/schemas/RowEvent" }
        "204": { description: The event stream has ended permanently. Do not reconnect. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/views/{view}/rows/{key}:
    parameters:
      - $ref: "#/components/parameters/view"
      - name: key
        in: path
        required: true
        description: |
          The key of the row, percent-encoded. With one `GROUP BY` term, this is its value, such as `u1`, `42` or `null`.
          With several, it is a JSON array of their values, such as `["DE",2026]`. Without `GROUP BY`, it is `[]`.
          A view over tables without aggregates uses the key of the record, or in a join a JSON array of the keys.

          Text that is empty or looks like JSON has a quoted key, so that the groups `5` and `"5"` differ, unless the term
          is `_key`. A request for `5` finds `"5"` if there is no row `5`, and a live read follows both. The key of a
          table's row must match exactly. Request `.` and `..` in quotes.
        schema: { type: string, minLength: 1 }
        example: u1
    get:
      operationId: getRow
      security: [{ token: [streams:read] }]
      tags: [views]
      summary: Get or follow one row of a view
      description: |
        Returns the row as an object with one field for each result column, or 404 `row_not_found`. A live response has
        the same events as [that of all rows](#/paths/~1v1~1views~1{view}~1rows/get), and the row need not exist yet.
        A row that does not match `where` or the ticket's condition is treated as missing.
      parameters:
        - $ref: "#/components/parameters/fresh"
        - $ref: "#/components/parameters/live"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/event"
        - $ref: "#/components/parameters/lastEventID"
        - $ref: "#/components/parameters/lastEventIDInQuery"
        - $ref: "#/components/parameters/ticket"
        - $ref: "#/components/parameters/rowCondition"
        - $ref: "#/components/parameters/rowProjection"
        - name: params
          in: query
          description: |
            The values of the parameters in `where` and `select`, as a JSON object such as `{"id":"ada"}` for `:id`. A
            value is text, a number, a boolean or null, or an array of these for `IN (:name)`.
          # See the comment on the parameter `params` of /v1/sql.
          content: { text/plain: { schema: { type: string } } }
      responses:
        "200":
          description: The row, or a live response.
          headers:
            Millrace-Cursor:
              description: The position in the view's stream of changes at which the row was read, or the cursor of a filtered read.
              schema: { type: string }
            Millrace-View-State: { $ref: "#/components/headers/ViewState" }
            Millrace-Warnings: { $ref: "#/components/headers/RowWarnings" }
          content:
            application/json:
              schema: { type: object }
              example: { user: u1, n: 2, spent: 15.5 }
            application/x-ndjson:
              schema: { description: One event per line., type: string }
            text/event-stream:
              schema: { $ref: "#/components/schemas/RowEvent" }
        "204": { description: The event stream has ended permanently. Do not reconnect. }
        "400": { $ref: "#/components/responses/Problem" }
        "404":
          description: The view or the row does not exist.
          headers:
            Millrace-View-State: { $ref: "#/components/headers/ViewState" }
            Millrace-Warnings: { $ref: "#/components/headers/RowWarnings" }
          content:
            application/problem+json:
              schema: { $ref: "#/components/schemas/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions:
    get:
      operationId: listSubscriptions
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: List subscriptions
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only subscriptions whose names start with this prefix.
          schema: { type: string }
          example: bill
        - name: stream
          in: query
          description: Return only subscriptions that read from this stream or use it as their dead-letter stream.
          schema: { type: string }
          example: orders
        - $ref: "#/components/parameters/stats"
      responses:
        "200":
          description: A page of subscriptions, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Subscription" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
                  missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:
    parameters:
      - $ref: "#/components/parameters/subscription"
    put:
      operationId: ensureSubscription
      security: [{ token: [subscriptions:manage] }]
      tags: [subscriptions]
      summary: Create a subscription
      description: |
        Creates the subscription (consumer group) if it does not exist. A new subscription requires `stream`. That
        stream must exist, and so must `dead_letter.stream` if you set it. Otherwise the server returns 404
        `stream_not_found` and names the field.

        This operation is idempotent. If the subscription already exists, the server compares the fields in the request
        with the current settings and changes nothing. It returns 200 if they match, or 409 `exists_differently` with
        the names of the fields that differ.

        The subscription is bound to the current incarnation of the stream. After that stream is deleted, this operation
        returns 410 `stream_replaced`.

        The start position is determined when the subscription is created. If `start` is `tail`, the subscription
        delivers every record that is appended after the response.

        If you create a webhook without a `secret`, the server generates one and returns it only in the 201 response.
        GET shows the secret as `"****"`. You can send that placeholder to refer to the existing secret.
      parameters:
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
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
          description: The subscription already exists with the requested settings.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "201":
          description: The subscription was created.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The path of the subscription.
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
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Get a subscription
      description: |
        Returns the settings and the current status of the subscription. The `ETag` covers only the settings; use it in
        `If-Match` with PATCH and DELETE. Because the status can change while the ETag stays the same, this operation
        never returns 304.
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
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Update a subscription
      description: |
        Applies a JSON merge patch (RFC 7396) to the settings of the subscription. Messages that are already in flight
        keep their deadlines.

        - `stream`, `start` and `ordering` cannot be changed. A different value returns 409 `fixed_field`.
        - Set `dead_letter` to null to discard records that cannot be delivered.
        - Set `rate_limit` to null to remove the rate limit.
        - Set `disable_after` to null so that repeated failures never disable the subscription.
        - Set an entry in the webhook's `headers` to null to remove it. A header whose name suggests a credential is
          shown as `"****"`. Send that placeholder to keep its value.

        You can switch between pull and webhook delivery. Acknowledged records stay acknowledged. Switching to a webhook
        requires a `url`, and the response includes the secret if the server generated one.

        Setting a new `secret` immediately replaces all existing secrets. To keep the old secret during a transition,
        use [Rotate a webhook secret](#/paths/~1v1~1subscriptions~1{subscription}~1secrets:rotate/post).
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
          description: The updated subscription.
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
      summary: Delete a subscription
      description: |
        Deletes the subscription and its delivery progress. The records in the stream are not affected. If you later
        create a subscription with the same name, it has a new `incarnation` and begins at its own `start` position.
      parameters:
        - $ref: "#/components/parameters/ifMatchSubscription"
      responses:
        "204": { description: The subscription was deleted. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/links:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: createEndpointLink
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Create a link for the receiver of a webhook
      description: |
        Returns a credential with the scope `webhooks:operate` for this webhook, and a URL that opens the console with it.
        The caller needs that scope, or `subscriptions:manage` and `streams:read` for the stream. The link stops working
        when it expires, or when its issuer loses those rights. Authentication must be on.

        With only that scope, a subscription is shown without its filter, status, headers, credentials and dead-letter
        stream. `PATCH` can change only `delivery.url`, to a public address, and only if the webhook has no headers or
        credentials. `:resume` does not end a pause.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                ttl: { description: From 1s to 24h. The default is 15m., $ref: "#/components/schemas/Duration" }
            example: { ttl: 15m }
      responses:
        "201":
          description: The link.
          content:
            application/json:
              schema:
                type: object
                required: [url, token, expires_at]
                properties:
                  url: { description: The path and fragment of the console page., type: string }
                  token: { description: A bearer token for the API., type: string }
                  expires_at: { $ref: "#/components/schemas/Time" }
        "400": { $ref: "#/components/responses/Problem" }
        "403": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/secrets:rotate:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: rotateSecret
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Rotate a webhook secret
      description: |
        Sets a new signing secret and keeps the previous one for a transition period. During that period, each delivery
        is signed with both secrets (the new one first), so receivers can switch at any time. The period ends after
        `expire_after`, or at the next rotation if you omit that field. Any older secret is discarded.

        If `secret` is already the current secret, nothing changes, so a request that specifies a secret is safe to
        retry. The operation returns 409 `wrong_delivery` if the subscription is not a webhook.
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
                  description: The new secret. If omitted, the server generates one.
                  $ref: "#/components/schemas/Secret"
                expire_after:
                  description: How long deliveries are also signed with the previous secret. At most 365d.
                  $ref: "#/components/schemas/DurationOrZero"
            example: { expire_after: 24h }
      responses:
        "200":
          description: The new secret. Later responses do not include it.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema:
                type: object
                required: [secret, created_at, previous]
                properties:
                  secret: { $ref: "#/components/schemas/Secret" }
                  created_at: { $ref: "#/components/schemas/Time" }
                  previous:
                    description: The previous secret's timestamps, or null if it is no longer used for signing.
                    anyOf:
                      - type: "null"
                      - type: object
                        required: [created_at, expires_at]
                        properties:
                          created_at: { $ref: "#/components/schemas/Time" }
                          expires_at:
                            description: When the previous secret expires. If null, it is used until the next rotation.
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
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Test a webhook
      description: |
        Immediately sends a signed test event to the webhook endpoint and returns the result, even if the subscription
        is paused or disabled. The event has the type `millrace.test` and the data `{"test":true,"subscription":"…"}`.
        If the subscription has a `select`, the data passes through it, and an error in the expression returns 400.

        The server waits for the attempt to finish and returns 200 whether it succeeded or failed. Check `status` in the
        response body. The operation returns 409 `wrong_delivery` if the subscription is not a webhook.
      responses:
        "200":
          description: The result of the attempt.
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
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: List webhook attempts
      description: |
        Returns delivery attempts, newest first. An attempt must meet all given conditions. The server stores each
        webhook's attempts for 7 days, up to 16 MiB. They survive restarts and moves to another node, but a crash or a
        move can lose those of the last moments. The counters in `/metrics` include all attempts.
      parameters:
        - name: status
          in: query
          description: Return only attempts with this status.
          schema: { enum: [succeeded, failed] }
        - name: since
          in: query
          description: Return only attempts that started at or after this time.
          schema: { type: string, format: date-time }
        - name: until
          in: query
          description: Return only attempts that started before this time, which must not be earlier than `since`.
          schema: { type: string, format: date-time }
        - name: shard
          in: query
          description: Return only attempts that contain a record of this shard.
          schema: { type: integer, minimum: 0, maximum: 65535 }
        - name: offset
          in: query
          description: Return only attempts that contain the record at this offset, in `shard` or else in any shard.
          schema: { type: string, pattern: "^[0-9]{1,18}$" }
        - name: webhook_id
          in: query
          description: Return only attempts that sent this `webhook-id` header.
          schema: { type: string }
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
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Attempt" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/attempts/{attempt}/request:
    parameters:
      - $ref: "#/components/parameters/subscription"
      - name: attempt
        in: path
        required: true
        description: The `id` of an attempt that is still in the history.
        schema: { type: string, minLength: 1, maxLength: 64 }
    get:
      operationId: getAttemptRequest
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Get the request of a webhook attempt
      description: |
        Rebuilds the request from the stored records and the current settings of the webhook, so it differs from the
        original if those settings have changed. The token also needs `streams:read` for the stream. The server returns
        410 `trimmed` if the records no longer exist.
      responses:
        "200":
          description: The request.
          content:
            application/json:
              schema:
                type: object
                required: [url, headers, body_cut]
                properties:
                  url: { type: string }
                  headers:
                    description: Credentials and the signature are shown as `****`.
                    type: object
                    additionalProperties: { type: string }
                  body: { description: "The first 64 KiB of the body, if it is UTF-8.", type: string }
                  body_base64: { description: The first 64 KiB of any other body., type: string, contentEncoding: base64 }
                  body_cut: { description: Whether the body is longer., type: boolean }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/attempts/{attempt}:resend:
    parameters:
      - $ref: "#/components/parameters/subscription"
      - name: attempt
        in: path
        required: true
        description: The `id` of an attempt that is still in the history.
        schema: { type: string, minLength: 1, maxLength: 64 }
    post:
      operationId: resendAttempt
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [subscriptions]
      summary: Resend a webhook attempt
      description: |
        Immediately resends the records of an earlier attempt, with the same `webhook-id` and a new signature, and
        returns the result. The resend ignores ordering, the state of the subscription and the circuit breaker. It does
        not acknowledge the records. If it succeeds, all records that wait for a retry are delivered at once, as with `:retry`.
      responses:
        "200":
          description: The result of the attempt.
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
      summary: Pull messages
      description: |
        Returns the available messages, limited by `max_messages`, `max_bytes` and the consumer's in-flight limit. If no
        messages are available, the server waits for up to `wait` (long polling), and returns an empty list if none
        arrive.

        Each message is leased to one consumer until its `deadline`. Settle it before then with
        [Acknowledge messages](#/paths/~1v1~1subscriptions~1{subscription}:ack/post), or the server redelivers it. If
        the client disconnects before the response is sent, its messages are released immediately and the delivery is
        not counted.
      requestBody:
        required: false
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Pull" }
            example: { max_messages: 100, wait: 20s, consumer: w1 }
      responses:
        "200":
          description: The messages, in delivery order.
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
      summary: Acknowledge messages
      description: |
        Settles messages or extends their deadlines. A request can have at most 10,000 entries in total, in four lists:

        - `ack` marks a message as processed. It is not delivered again.
        - `nak` reports a failure. The message is redelivered after `delay`, or by default after the subscription's
          `backoff`.
        - `extend` requests more processing time. The new deadline is the current time plus `by`.
        - `term` reports a permanent failure. The message is dead-lettered immediately.

        The server responds after all changes are durable. The response has one result per entry, in the order `ack`,
        `nak`, `extend`, `term`. Each result is `ok` or `stale`. A `stale` entry had no effect because the delivery had
        already ended: it was settled, its deadline passed, the server released it, or it dates from before a restart,
        seek or replay.

        If an `ack_id` is malformed or belongs to another subscription, the server returns 400 `bad_ack_id` and applies
        no part of the request. The `pointer` field of the error identifies the entry.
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
          description: The result for each entry.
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
      summary: Receive messages over SSE
      description: |
        Delivers messages as server-sent events (SSE) while the connection is below its in-flight limit. Settle the
        messages with [Acknowledge messages](#/paths/~1v1~1subscriptions~1{subscription}:ack/post). If the client reads
        slowly, the server applies backpressure and sends no more messages until the client catches up.

        When the connection closes, its unsettled messages are treated as if the client had sent `nak`. They are
        redelivered after the subscription's `backoff`, or immediately if `backoff` is `[]`.

        Events have no IDs, because the server tracks the progress of the subscription. The server sends the comment
        `: hb` as a heartbeat after 15 seconds of inactivity. The events are:

        - `open` is the first event.
        - `message` contains one message, in the same format as
          [Pull messages](#/paths/~1v1~1subscriptions~1{subscription}:pull/post).
        - `problem` reports a transient error. Its `retry:` field specifies when to reconnect.
        - `end` means that the subscription or its stream was deleted, that the delivery type changed, or that the stream
          is closed and all of its records are settled.
      parameters:
        - name: consumer
          in: query
          description: The name under which this connection appears in the list of consumers.
          schema: { $ref: "#/components/schemas/ConsumerName" }
          example: tab-7
        - name: max_in_flight
          in: query
          description: |
            The maximum number of unsettled messages on this connection. By default, the connection gets a fair share of
            the subscription's `max_in_flight`.
          schema: { type: integer, minimum: 1, maximum: 1000000 }
          example: 10
      responses:
        "200":
          description: An event stream that stays open until the client disconnects.
          content:
            text/event-stream:
              schema: { $ref: "#/components/schemas/MessageEvent" }
        "204": { description: The stream is closed and all of its records are settled. Do not reconnect. }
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
      summary: List consumers
      description: Returns the consumers that are active now or were active within the last minute.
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
      summary: List in-flight messages
      description: Returns the messages that have been delivered but not yet settled, sorted by shard and offset.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of in-flight messages.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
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
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [consuming]
      summary: List dead letters
      description: Returns the last 1,000 dead-lettered records, in the order in which they were dead-lettered.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of dead letters.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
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
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [consuming]
      summary: Replay dead letters
      description: |
        Redelivers records that were dead-lettered. This is equivalent to
        [Replay records](#/paths/~1v1~1subscriptions~1{subscription}:replay/post) with `only` set to `failed`. By
        default, the replay covers the range from the earliest record to the tail. The server tracks the last 100,000
        offset ranges of dead-lettered records.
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
          description: The replay has started. `GET /v1/subscriptions/{subscription}` shows its progress.
          headers:
            Location:
              description: The path of the subscription.
              schema: { type: string }
          content:
            application/json:
              schema:
                type: object
                required: [items]
                properties:
                  items:
                    description: One entry for each shard that has records to replay.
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
      summary: Replay records
      description: |
        Redelivers the records between `from` and `to` while normal delivery continues. `to` defaults to the tail. Set
        `only` to `failed` to replay only dead-lettered records. If you specify offsets, only the listed shards are
        replayed.

        Records with the same key stay in order within the replay. A replayed record and a new record with the same key
        also wait for each other, so they are not processed concurrently.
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
                only: { enum: [all, failed], x-default: all }
            example: { from: "@2026-01-01T00:00:00Z", to: "@2026-01-02T00:00:00Z", only: failed }
      responses: *replay

  /v1/subscriptions/{subscription}:seek:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: seek
      security: [{ token: [subscriptions:manage] }]
      tags: [consuming]
      summary: Seek a subscription
      description: |
        Moves the subscription backward or forward to a new position (resets its offsets). Delivery continues from that
        position, and every `ack_id` issued before the seek becomes `stale`. If you specify offsets, shards that are not
        listed keep their positions.
      parameters:
        - $ref: "#/components/parameters/dryRun"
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
          description: The offset at which delivery continues in each shard.
          content:
            application/json:
              schema:
                type: object
                required: [items]
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [shard, offset]
                      properties:
                        shard: { type: integer, minimum: 0 }
                        offset: { $ref: "#/components/schemas/Offset" }
                        skipped:
                          description: In a dry run, the number of unsettled records that would never be delivered.
                          $ref: "#/components/schemas/UInt64"
                        redelivered:
                          description: In a dry run, the number of settled records that would be delivered again.
                          $ref: "#/components/schemas/UInt64"
                        backlog:
                          description: In a dry run, the number of unsettled records after the seek.
                          $ref: "#/components/schemas/UInt64"
                        exact:
                          description: |
                            In a dry run, false if the new position is among records that were settled out of order.
                            `skipped` and `redelivered` are then upper bounds.
                          type: boolean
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
      summary: Pause a subscription
      description: Stops delivery. Consumers can still settle messages that are in flight.
      responses: &state
        "200":
          description: The updated subscription.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Subscription" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}/retries:
    parameters:
      - $ref: "#/components/parameters/subscription"
    get:
      operationId: listRetries
      security: [{ token: [subscriptions:consume] }, { token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [consuming]
      summary: List the records that wait for a retry
      description: |
        Returns the records whose last delivery failed, sorted by shard and offset, followed by those of replays. Records
        that only wait behind an earlier record of their key are not listed.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of records.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [shard, offset, deliveries, next_attempt]
                      properties:
                        shard: { type: integer }
                        offset: { type: string }
                        deliveries: { description: The attempts that the record has used up., type: integer }
                        next_attempt:
                          description: The earliest time of the next attempt, or null while the subscription is not active.
                          anyOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:retry:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: retryNow
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [consuming]
      summary: Retry waiting records now
      description: |
        Ends the wait of all records that `listRetries` returns, or of one record and its batch. Ordering still applies.
        A webhook also ends its `Retry-After` pause and probes an open circuit at once. If such an early attempt of a
        webhook fails, the record keeps its attempts and returns to its schedule.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                shard: { description: The shard of the only record to retry., type: integer, minimum: 0, maximum: 65535 }
                offset: { description: Required together with `shard`., type: string, pattern: "^(0|[1-9][0-9]{0,19})$" }
            example: { shard: 0, offset: "120" }
      responses:
        "200":
          description: The records are due.
          content:
            application/json:
              schema:
                type: object
                required: [released, state]
                properties:
                  released: { description: The number of records that were waiting., type: integer }
                  state: { description: The state of the subscription. Only an `active` one delivers., type: string }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "410": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/subscriptions/{subscription}:resume:
    parameters:
      - $ref: "#/components/parameters/subscription"
    post:
      operationId: resume
      security: [{ token: [subscriptions:manage] }, { token: [webhooks:operate] }]
      tags: [consuming]
      summary: Resume a subscription
      description: Restarts delivery for a subscription that was paused, or that the server disabled. A webhook also retries its waiting records at once.
      responses: *state

  /v1/connector_types:
    get:
      operationId: listConnectorTypes
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: List connector types
      description: |
        Returns the connector types that this server can run, sorted by name. The operator registers each type with a
        file in the directory specified by `--connectors`. API clients cannot specify a program to run.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only connector types whose names start with this prefix.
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
      summary: Get a connector type
      description: |
        Returns the connector type and the specification that its program reports. `spec.connectionSpecification` is the
        JSON Schema for `config`. The API never returns the values of fields that are marked `airbyte_secret`.

        The server requests the specification from the program once and caches it. If the program does not respond, the
        server returns 502 `connector_program_failed`.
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
      summary: Check a connector configuration
      description: |
        Runs the connector program to test a configuration. The server returns 200 whether the check succeeds or fails,
        so inspect `status` in the response body. Some programs need 30 seconds to detect that a host is unreachable.
      requestBody: &configuration
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                config: { $ref: "#/components/schemas/ConnectorConfig" }
                connector:
                  description: |
                    An existing connector of this type. Its stored secrets replace each `****` in `config`. The token
                    needs the same scopes as for updating that connector.
                  $ref: "#/components/schemas/Name"
            example: { config: { count: 100 } }
      responses:
        "200":
          description: The result of the check.
          content:
            application/json:
              schema:
                type: object
                required: [status, message]
                properties:
                  status: { enum: [succeeded, failed] }
                  message: { description: "The reason why the check failed, or what a successful one has found.", type: [string, "null"] }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "422": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connector_types/{type}:discover:
    parameters:
      - $ref: "#/components/parameters/connectorType"
    post:
      operationId: discoverStreams
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Discover source streams
      description: |
        Returns the streams that a source offers with the given configuration. Each stream has the name, JSON Schema and
        sync modes that the source reports. If the configuration does not work, the server returns 422
        `connector_refused`.
      requestBody: *configuration
      responses:
        "200":
          description: The streams of the source.
          content:
            application/json:
              schema:
                type: object
                required: [streams]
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
      summary: List connectors
      description: Returns the settings and the current status of each connector.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only connectors whose names start with this prefix.
          schema: { type: string }
          example: items
      responses:
        "200":
          description: A page of connectors, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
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
      summary: Create a connector
      description: |
        Creates the connector if it does not exist. A source requires `streams`, and a destination requires a single
        `stream`. The Millrace streams that they refer to must exist, unless `create` or `table` is set. A `mode` that the
        destination does not support is rejected.

        A new connector starts immediately: its program checks the configuration and then runs. Use
        [Get a connector](#/paths/~1v1~1connectors~1{connector}/get) to see the result.

        This operation is idempotent. If the connector already exists, the server compares the fields in the request
        with the current settings and changes nothing. It returns 200 if they match, or 409 `exists_differently` with
        the names of the fields that differ.
      parameters:
        - $ref: "#/components/parameters/createSourceStreams"
        - $ref: "#/components/parameters/createSourceTables"
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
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
          description: The connector already exists with the requested settings.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Connector" }
        "201":
          description: The connector was created.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The path of the connector.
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
      summary: Get a connector
      description: |
        Returns the settings and the current status of the connector. Counters are reset when the server restarts.
        Secrets are shown as `"****"`.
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
      summary: Update a connector
      description: |
        Applies a JSON merge patch (RFC 7396) to the settings of the connector. `config` is also merged, and a secret
        that is sent as `"****"` keeps its value. `streams` is replaced as a whole. `type` cannot be changed.

        If the change affects the current run, the server stops that run and starts a new one from the last checkpoint.
      parameters:
        - $ref: "#/components/parameters/createSourceStreams"
        - $ref: "#/components/parameters/createSourceTables"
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
          description: The updated connector.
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
      summary: Delete a connector
      description: |
        Deletes the connector, its checkpoints and its logs. Records that it has already transferred are not affected.
        The server signals the connector program to stop, and kills it if it is still running after ten seconds.

        A PostgreSQL source first drops its replication slot. If it cannot, the request returns 409 `force_required`,
        and the source continues.
      parameters:
        - $ref: "#/components/parameters/force"
        - $ref: "#/components/parameters/ifMatchConnector"
      responses:
        "204": { description: The connector was deleted. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connectors/{connector}:pause:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: pauseConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Pause a connector
      description: |
        Stops the current run and starts no new runs. Progress is kept, so the connector continues from its last
        checkpoint when you resume it.
      responses: *shownConnector

  /v1/connectors/{connector}:resume:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: resumeConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Resume a connector
      description: Lets a paused connector run again from its last checkpoint.
      responses: *shownConnector

  /v1/connectors/{connector}:restart:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: restartConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Restart a connector
      description: Starts a new run immediately, regardless of the schedule or the last failure.
      responses: *shownConnector

  /v1/connectors/{connector}:reset:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: resetConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Reset a connector
      description: |
        Discards the checkpoints of the connector and starts a new run from the beginning. Records that are already in
        streams or destinations are transferred again. Rows that the input no longer has are removed only with
        `replace`, in `overwrite` mode, or from a source stream with `mirror`. A reset also clears the problems
        `copy_differs`, `records_missed` and `records_dropped`, unless the table can still have such rows.

        The request requires `force=true` if a source would append its records again to a stream that has had records and
        is not a table, or if a destination in the mode `append` has delivered records. `replace=true` requires it if the
        input has been trimmed and is not a table.
      parameters:
        - $ref: "#/components/parameters/force"
        - name: replace
          in: query
          description: |
            Only for destinations. Replace all rows of the table with the present contents of the input, once these
            are loaded. Rows from other writers, and rows whose records have been trimmed, are lost.
          schema: { type: boolean, default: false }
      responses:
        "200":
          description: The connector.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Connector" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        "502": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/connectors/{connector}:dismiss:
    parameters:
      - $ref: "#/components/parameters/connector"
    post:
      operationId: dismissConnector
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Dismiss a connector's differences
      description: |
        Accepts the differences between the copy and its input so far, without repairing them. The problems
        `copy_differs`, `records_missed` and `records_dropped` are no longer listed until a new difference occurs.
      responses: *shownConnector

  /v1/connectors/{connector}/state:
    parameters:
      - $ref: "#/components/parameters/connector"
    get:
      operationId: getCheckpoint
      security: [{ token: [connectors:admin] }]
      tags: [connectors]
      summary: Get a connector checkpoint
      description: Returns the position from which the connector will resume.
      responses:
        "200":
          description: The checkpoint.
          content:
            application/json:
              schema:
                type: object
                required: [checkpoint]
                properties:
                  checkpoint:
                    description: |
                      For a source, the state messages exactly as the source emitted them. For a destination, its
                      offsets and columns. Null before the first checkpoint.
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
      summary: Read connector logs
      description: |
        Works like [Read records from a shard](#/paths/~1v1~1streams~1{stream}~1shards~1{shard}~1records/get), because
        the log is a stream with one shard. The log is retained for seven days, up to 16 MiB. Each log line is a record
        with a value such as `{"level":"info","message":"…"}`. Secrets are redacted.

        Use `?from=-100` to read the last 100 lines, or `?from=tail&live=ndjson` to follow new lines.
      parameters:
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/maxBytes"
        - $ref: "#/components/parameters/wait"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/where"
        - $ref: "#/components/parameters/select"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/incarnation"
        - $ref: "#/components/parameters/live"
        - $ref: "#/components/parameters/event"
        - $ref: "#/components/parameters/batch"
        - $ref: "#/components/parameters/lastEventID"
        - $ref: "#/components/parameters/lastEventIDInQuery"
        - $ref: "#/components/parameters/ticket"
        - $ref: "#/components/parameters/ifNoneMatch"
      responses: *page

  /v1/cluster:
    get:
      operationId: getCluster
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Get cluster status
      description: |
        Returns the state of the cluster as this node sees it. Two nodes can report different states for a few seconds.
        A standalone server reports itself as a single node that owns everything.
      parameters:
        - name: unreadable
          in: query
          description: Also asks every node for the shards that it cannot open or read, which can take three seconds.
          schema: { type: boolean, default: false }
      responses:
        "200":
          description: The cluster status.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Cluster" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster:enable-pools:
    post:
      operationId: enablePools
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Enable pools
      description: |
        Lets a cluster store new single-shard streams and journals in shared NATS streams, called pools. A new cluster
        does this from the start. Existing records stay where they are, and repeating the request has no further effect.

        **This cannot be undone.** The operation returns 409 `feature_unsupported` during an upgrade, while a NATS server
        runs 2.12.0 or 2.12.1, which pools can deadlock, and on a standalone server.
      responses:
        "200":
          description: The cluster status.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Cluster" }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "503": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster:finish-upgrade:
    post:
      operationId: finishUpgrade
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Finish an upgrade
      description: |
        Stops waiting for the nodes in `format.waiting_for`, and responds once the store has the latest format. A cluster
        migrates its store by itself when its last node is upgraded, so this is needed only if an old node will not return.
        The request has no effect if no upgrade is in progress.

        **The cluster cannot be rolled back afterwards.** The operation returns 409 `feature_unsupported` while a node of
        the previous version is running.
      responses:
        "200":
          description: The cluster status.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Cluster" }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "503": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/verification:
    get:
      operationId: verifyCluster
      security: [{ token: [admin] }]
      tags: [cluster]
      summary: Verify a cluster's stored records
      description: |
        Verifies the next shards and journals, and lists those that cannot be opened or read. Repeat the request on any
        node until `next_page_token` is empty. A page covers at most `page_size` shards or a few seconds of reading, but
        can take minutes if NATS or an owner does not respond.

        The owner of each shard keeps serving it. It reads the records from one NATS replica, verifies their checksums
        and offsets, and checks that another node could take the shard over. Findings also become problems.

        Returns 503 if a shard cannot be verified at the moment, and 409 `feature_unsupported` on a standalone server.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: bucket
          in: query
          description: Whether to download and verify the records that are only in the bucket.
          schema: { type: boolean, default: true }
      responses:
        "200":
          description: The findings of this page, and the work that it has done.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token, shards, shards_remaining, records, bytes]
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [resource, shard, offsets, message]
                      properties:
                        resource:
                          type: object
                          required: [type, name]
                          properties:
                            type: { anyOf: [{ enum: [stream, subscription, query, view, connector] }, { type: string }] }
                            name: { type: string }
                        shard: { description: "The shard of a stream, or null for a journal or a connector's log.", type: [integer, "null"] }
                        offsets:
                          description: The affected records, without `end`. Null if the log cannot be opened.
                          type: [object, "null"]
                          required: [start, end]
                          properties:
                            start: { $ref: "#/components/schemas/UInt64" }
                            end: { $ref: "#/components/schemas/UInt64" }
                        message: { type: string }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
                  shards: { description: The number of shards and journals that this page has finished., type: integer, minimum: 0 }
                  shards_remaining: { type: integer, minimum: 0 }
                  records: { description: The number of intact records that this page has read., $ref: "#/components/schemas/UInt64" }
                  bytes: { $ref: "#/components/schemas/UInt64" }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "503": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/nodes:
    get:
      operationId: listNodes
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: List nodes
      description: |
        Returns the nodes, sorted by name, with the number of shards, subscriptions and connectors that each one owns.
        The list includes nodes that failed or left within the last three days.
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
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Node" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/nodes/{node}/shards:
    parameters:
      - $ref: "#/components/parameters/node"
    get:
      operationId: listNodeShards
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: List the shards of a node
      description: Lists the streams of which the node owns at least one shard. Omits streams that the token cannot access.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of streams, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items:
                      type: object
                      required: [stream, shards]
                      properties:
                        stream: { $ref: "#/components/schemas/StreamName" }
                        shards: { description: The indexes of the shards that the node owns., type: array, items: { type: integer, minimum: 0 } }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/cluster/nodes/{node}:drain:
    parameters:
      - $ref: "#/components/parameters/node"
    post:
      operationId: drainNode
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Drain a node
      description: |
        Moves all shards, subscriptions and connectors off the node, and stops assigning new ones to it. You can send
        this request to any node. The server responds as soon as the target node has been notified. The counts in
        `shards`, `subscriptions` and `connectors` then fall to 0 as other nodes take over.

        A drained node still accepts requests and forwards them to other nodes. It stays drained until you resume it or
        it restarts. The operation returns 409 `last_node` if no other node can take over.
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
      summary: Resume a node
      description: Ends a drain, so that the node can own shards, subscriptions and connectors again.
      responses: *node

  /v1/cluster/events:
    get:
      operationId: followCluster
      security: [{ token: [cluster:admin] }]
      tags: [cluster]
      summary: Watch cluster events
      description: |
        Streams membership and ownership changes as server-sent events. The first event is `open`, followed by new
        events as they occur.

        If you send `Last-Event-ID`, the server first sends the events that you missed. It keeps the last 1,000 events,
        and a `gap` event reports how many are no longer available. Each node has its own event history. If the ID is
        from another node, or from before this node restarted, the node sends its entire history.
      parameters:
        - name: Last-Event-ID
          in: header
          description: The ID of the last event that the client received.
          schema: { type: string }
          example: 1767225600000-42
      responses:
        "200":
          description: An event stream that stays open until the client disconnects.
          content:
            text/event-stream:
              schema: { $ref: "#/components/schemas/ClusterEvent" }
        "204": { description: "The server is standalone, so it has no cluster events." }
        "400": { $ref: "#/components/responses/Problem" }
        "406": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/inboxes:
    get:
      operationId: listInboxes
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [inboxes]
      summary: List inboxes
      description: Returns the inboxes of the streams for which the token has a scope, without their secrets.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only inboxes whose names start with this prefix.
          schema: { type: string }
        - name: stream
          in: query
          description: Return only the inboxes of this stream.
          schema: { type: string }
      responses:
        "200":
          description: A page of inboxes, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/Inbox" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/inboxes/{inbox}:
    parameters:
      - $ref: "#/components/parameters/inbox"
    put:
      operationId: ensureInbox
      security: [{ token: [streams:append] }]
      tags: [inboxes]
      summary: Create an inbox
      description: |
        Gives a stream the URL `/hooks/{inbox}`, which verifies webhooks and needs no bearer token. The stream must exist,
        and the token must be allowed to append to it. A generated `secret` is returned only in the 201 response.

        If the inbox already exists, the server changes nothing. It returns 200 if the settings are the same, or 409
        `exists_differently` with the names of the fields that differ.
      parameters:
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
          schema: { type: string, pattern: "^[*]$" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/InboxSettings" }
            example: { stream: orders, scheme: github, key_pointer: /repository/full_name }
      responses:
        "200":
          description: The inbox already exists with the requested settings.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Inbox" }
        "201":
          description: The inbox was created.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Inbox" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: getInbox
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [inboxes]
      summary: Get an inbox
      description: Returns the inbox without its secrets.
      responses:
        "200":
          description: The inbox.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Inbox" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    patch:
      operationId: changeInbox
      security: [{ token: [streams:append] }]
      tags: [inboxes]
      summary: Update an inbox
      description: |
        Applies a JSON merge patch (RFC 7396). `stream`, `scheme`, `key_pointer` and `delivery_id` cannot be changed. A token
        other than the inbox's creator also needs `streams:manage` for the stream.
      parameters:
        - $ref: "#/components/parameters/ifMatchInbox"
      requestBody:
        required: false
        content:
          application/merge-patch+json:
            schema: { $ref: "#/components/schemas/InboxPatch" }
            example: { headers: [user-agent] }
          application/json:
            schema: { $ref: "#/components/schemas/InboxPatch" }
            example: { limits: { requests_per_second: 100 } }
      responses:
        "200":
          description: The updated inbox.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Inbox" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteInbox
      security: [{ token: [streams:append] }, { token: [streams:manage] }]
      tags: [inboxes]
      summary: Delete an inbox
      description: Deletes the inbox and keeps the records. A token other than its creator needs `streams:manage` for the stream.
      parameters:
        - $ref: "#/components/parameters/ifMatchInbox"
      responses:
        "204": { description: The inbox was deleted. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/inboxes/{inbox}/secrets:rotate:
    parameters:
      - $ref: "#/components/parameters/inbox"
    post:
      operationId: rotateInboxSecret
      security: [{ token: [streams:append] }]
      tags: [inboxes]
      summary: Rotate the secret of an inbox
      description: |
        Sets or generates a new secret. Earlier secrets stay valid for at most `expire_after`, and up to four can be valid at
        once. A token other than the inbox's creator also needs `streams:manage` for the stream.
      parameters:
        - $ref: "#/components/parameters/ifMatchInbox"
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                secret: { $ref: "#/components/schemas/InboxSecret" }
                expire_after:
                  description: How long earlier secrets stay valid. The default is 24h, and the maximum is 365d.
                  $ref: "#/components/schemas/DurationOrZero"
            example: { expire_after: 1h }
      responses:
        "200":
          description: The inbox, with the new secret if the server generated it.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Inbox" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/inboxes/{inbox}/rejections:
    parameters:
      - $ref: "#/components/parameters/inbox"
    get:
      operationId: listInboxRejections
      security: [{ token: [streams:read] }, { token: [streams:append] }, { token: [streams:manage] }]
      tags: [inboxes]
      summary: List the rejected requests of an inbox
      description: |
        Returns request counts, and each node's latest 20 rejections for each reason, newest first. Nodes keep both in
        memory, so they begin when a node starts.
      responses:
        "200":
          description: The counts and rejections of all nodes.
          content:
            application/json:
              schema:
                type: object
                required: [accepted, duplicates, rejected, items, missing_nodes]
                properties:
                  accepted: { description: The number of stored events., type: integer }
                  duplicates: { description: The number of retries that were deduplicated., type: integer }
                  rejected:
                    description: The number of rejected requests by reason.
                    type: object
                    additionalProperties: { type: integer }
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/InboxRejection" }
                  missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /hooks/{inbox}:
    parameters:
      - $ref: "#/components/parameters/inbox"
    post:
      operationId: receiveWebhook
      security: []
      tags: [inboxes]
      summary: Receive a webhook
      description: |
        Verifies the sender as the inbox's `scheme` specifies, and appends the body as one record, or as one record for
        each event if the inbox splits arrays and NDJSON. The response is sent once all are durable. A retry with the same
        delivery ID is deduplicated for three days. Other query parameters are stored in the record header `query-string`.

        An event that exceeds what the store holds in one record, which in a cluster is the `max_payload` of NATS, becomes
        consecutive `application/octet-stream` records in one shard. Their header `part` is `1/4`, `2/4` and so on, and
        their concatenated values are the event.
      parameters:
        - name: secret
          in: query
          description: The secret of an inbox with the scheme `url`.
          schema: { type: string }
      requestBody:
        required: true
        description: JSON and forms are stored as JSON. Other content types are stored as bytes.
        content:
          application/json:
            schema: {}
            example: { type: order.paid }
          application/x-www-form-urlencoded:
            schema: { type: object }
      responses:
        "200":
          description: The events are durable, or the request was a challenge. A scheme can define its own response.
          content:
            application/json:
              schema:
                anyOf:
                  - $ref: "#/components/schemas/Appended"
                  - type: object
                    properties:
                      challenge: { type: string }
            text/plain:
              schema: { type: string }
            text/xml:
              schema: { type: string }
        "204":
          description: The same as 200, for senders such as Discord that expect this status.
        "400": { $ref: "#/components/responses/Problem" }
        "401": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "413": { $ref: "#/components/responses/Problem" }
        "429": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    get:
      operationId: probeInbox
      security: []
      tags: [inboxes]
      summary: Test an inbox's URL
      description: |
        Some senders test a URL with `GET` or `HEAD` before they accept it. The request stores nothing and needs no
        signature. An inbox with the scheme `url` requires its secret.
      parameters:
        - name: secret
          in: query
          description: The secret of an inbox with the scheme `url`.
          schema: { type: string }
      responses:
        "200":
          description: The inbox exists. The body is empty, unless the request is a challenge such as that of Meta.
        "400": { $ref: "#/components/responses/Problem" }
        "401": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /hooks/{inbox}/v1/batch:
    parameters:
      - $ref: "#/components/parameters/inbox"
    post:
      operationId: receiveSegmentBatch
      security: []
      tags: [inboxes]
      summary: Receive a batch from a Segment library
      description: |
        The same as `POST /hooks/{inbox}`, at the path that Segment's libraries add to their host. An inbox with the scheme
        `segment` expects its secret as the user name of Basic authentication, or else in `writeKey`. Each event becomes a
        record, and is deduplicated by its `messageId`.
      requestBody:
        required: true
        description: An object with the events in the array `batch`. `writeKey` is not stored.
        content:
          application/json:
            schema: {}
            example: { batch: [{ type: track, event: Signed Up, userId: ada, messageId: m1 }] }
      responses:
        "200":
          description: The events are durable.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Appended" }
        "400": { $ref: "#/components/responses/Problem" }
        "401": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "413": { $ref: "#/components/responses/Problem" }
        "429": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tokens:
    get:
      operationId: listTokens
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: List tokens
      description: Returns the tokens without their secrets.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
        - name: prefix
          in: query
          description: Return only tokens whose names start with this prefix.
          schema: { type: string }
          example: ci-
      responses:
        "200":
          description: A page of tokens, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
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
      summary: Create a token
      description: |
        Creates an API token if it does not exist. The `secret` is returned only in the 201 response, so store it then.

        Creating the first token turns on authentication for all clients. The first token must therefore have the scope
        `admin`.

        This operation is idempotent. If the token already exists, the server compares the fields in the request with
        the current settings and changes nothing. It returns 200 if they match, or 409 `exists_differently` with the
        names of the fields that differ.
      parameters:
        - name: If-None-Match
          in: header
          description: Set to `*` to fail with 412 `already_exists` if the resource already exists.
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
          description: The token already exists with the requested settings.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "201":
          description: The token was created.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
            Location:
              description: The path of the token.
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
      summary: Get a token
      description: Returns the token without its secrets.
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
      summary: Update a token
      description: |
        Applies a JSON merge patch (RFC 7396) to the settings of the token. Its secrets do not change. The update takes
        effect on every node within one second, and also applies to streaming responses that are already open.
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
          description: The updated token.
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
      summary: Revoke a token
      description: |
        Deletes the token. Within one second, every node rejects the token and ends the streaming requests that use it.

        The webhooks and destinations that the token created, or whose URL or `config` it has ever changed, are paused
        unless you set `hand_over_to`. Each then has `revoked_token` and the problem `token_revoked` until it is resumed.
        The revocation is added to the erasure list, so that a restore can repeat it.

        Revoking the last token with the scope `admin` returns 409 `last_admin` unless you set `force=true`. The server
        keeps requiring authentication even if no token remains, unless you set `disable_authentication=true`.
      parameters:
        - $ref: "#/components/parameters/ifMatchToken"
        - name: force
          in: query
          description: Revoke the token even if it is the last one with the scope `admin`.
          schema: { type: boolean, default: false }
        - name: hand_over_to
          in: query
          description: Another existing token, under which the webhooks and destinations keep running.
          schema: { $ref: "#/components/schemas/Name" }
        - name: disable_authentication
          in: query
          description: |
            Turns authentication off, and implies `force`. The token must be the last one. The server must have neither
            `admin-token-file` nor JWT settings, and must listen on loopback or have `insecure`.
          schema: { type: boolean, default: false }
      responses:
        "200":
          description: The token was revoked, and its webhooks and destinations were paused or handed over.
          content:
            application/json:
              schema:
                type: object
                required: [count]
                properties:
                  count: { description: The number of these webhooks and destinations., type: integer, minimum: 0 }
                  paused:
                    description: Up to 1,000 of them. Absent with `hand_over_to`.
                    type: array
                    items: { $ref: "#/components/schemas/TokenResource" }
                  handed_over:
                    description: Up to 1,000 of them. Present only with `hand_over_to`.
                    type: array
                    items: { $ref: "#/components/schemas/TokenResource" }
              example: { count: 1, paused: [{ type: subscription, name: billing }] }
        "204": { description: The token was revoked. It had configured no webhook or destination. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tokens/{token}/resources:
    parameters:
      - name: token
        in: path
        required: true
        description: The name of the token, or `jwt:SUBJECT` as in `created_by`.
        schema: { type: string, minLength: 1 }
        example: ci
    get:
      operationId: listTokenResources
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: List the resources that a token created
      description: |
        Returns the existing resources that the token created, even after the token has been revoked. The list is empty
        for an unknown name.
      parameters:
        - $ref: "#/components/parameters/pageSize"
        - $ref: "#/components/parameters/pageToken"
      responses:
        "200":
          description: A page of resources.
          content:
            application/json:
              schema:
                type: object
                required: [items, next_page_token]
                properties:
                  items:
                    type: array
                    items: { $ref: "#/components/schemas/TokenResource" }
                  next_page_token: { $ref: "#/components/schemas/NextPageToken" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tokens/{token}/secrets:rotate:
    parameters:
      - $ref: "#/components/parameters/token"
    post:
      operationId: rotateToken
      security: [{ token: [admin] }]
      tags: [tokens]
      summary: Rotate a token secret
      description: |
        Generates a new secret for the token. The previous secret stays valid for the period in `expire_after`.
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
                  description: How long the previous secret stays valid. The default is 24h, and the maximum is 365d.
                  $ref: "#/components/schemas/DurationOrZero"
            example: { expire_after: 1h }
      responses:
        "200":
          description: The token with its new secret. Later responses do not include the secret.
          headers: { ETag: { $ref: "#/components/headers/ETag" } }
          content:
            application/json:
              schema: { $ref: "#/components/schemas/Token" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        "412": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/whoami:
    get:
      operationId: whoami
      security: [{ token: [] }]
      tags: [tokens]
      summary: Get the caller and the server
      description: Returns the name and scopes of the caller, and the version and mode of the server. Any valid token is accepted.
      responses:
        "200":
          description: The caller and the server.
          content:
            application/json:
              schema:
                type: object
                required: [authentication, name, scopes, expires_at, server]
                properties:
                  authentication: { description: Whether the server requires a token., type: boolean }
                  name: { description: The name of the token or the subject of the JWT. Null while authentication is off., type: [string, "null"] }
                  scopes:
                    description: The scopes of the caller. While authentication is off, they grant everything.
                    type: array
                    items: { $ref: "#/components/schemas/Scope" }
                  expires_at:
                    description: The time at which the credential expires, or null.
                    anyOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
                  server:
                    type: object
                    required: [version, mode, node, time]
                    properties:
                      version: { type: [string, "null"] }
                      mode: { enum: [standalone, cluster] }
                      tiering: { description: Whether the server has a bucket for tiered streams., type: boolean }
                      rehearsal: { description: Whether the server runs with `--rehearse`., type: boolean }
                      node: { description: The node that produced this response., type: string }
                      time: { $ref: "#/components/schemas/Time" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/problems:
    get:
      operationId: listProblems
      security: [{ token: [] }]
      tags: [monitoring]
      summary: List current problems
      description: |
        Lists the conditions that need attention on all nodes, critical ones first and then the oldest first. A problem
        disappears when its cause ends, but a loss of records stays until it is dismissed. The list can be a few seconds old.

        Any valid token is accepted. Problems of a subscription, query, view, connector or inbox require a scope for it.
        Problems of nodes, disks and NATS require `metrics:read` or `cluster:admin`.
      responses:
        "200":
          description: The current problems.
          content:
            application/json:
              schema:
                type: object
                required: [items, total, missing_nodes]
                properties:
                  items:
                    description: The first 1,000 problems.
                    type: array
                    items: { $ref: "#/components/schemas/HealthProblem" }
                  total: { description: "The number of problems, including those beyond the first 1,000.", type: integer, minimum: 0 }
                  missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/problems:dismiss:
    post:
      operationId: dismissLoss
      security: [{ token: [subscriptions:manage] }, { token: [queries:manage] }, { token: [connectors:admin] }]
      tags: [monitoring]
      summary: Dismiss a loss of records
      description: |
        Accepts a loss, so that it is no longer listed as a problem. Nothing is repaired, and a further loss is listed
        again. The problem's `action` has the complete request.

        Without `missed` and `failed`, the request dismisses the records that the resource lost when its stream expired,
        or through an erasure. Use the type `view` for a table.
        The request then succeeds even if the resource no longer exists or has no such loss. The token needs the scope that
        manages the resource.
      parameters:
        - name: type
          in: query
          required: true
          description: The type of the problem's resource.
          schema: { enum: [subscription, query, view, connector] }
        - name: name
          in: query
          required: true
          description: The name of the problem's resource.
          schema: { type: string, minLength: 1 }
        - name: missed
          in: query
          description: Dismisses a subscription's `records_missed` for as long as its `counts.missed` has this value.
          schema: { type: integer, format: int64, minimum: 1, maximum: 1000000000000000 }
        - name: failed
          in: query
          description: |
            Dismisses a subscription's `dead_letters` and `records_dropped` for as long as the sum of its
            `counts.dead_letters` and `counts.dropped` has this value. For a query or view, dismisses `query_rejecting`
            until its `records_rejected` exceeds this value.
          schema: { type: integer, format: int64, minimum: 1, maximum: 1000000000000000 }
      responses:
        "204": { description: The loss is dismissed. The list of problems can take a few seconds to reflect that. }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/history:
    get:
      operationId: getHistory
      security: [{ token: [metrics:read] }, { token: [cluster:admin] }]
      tags: [monitoring]
      summary: Get recent throughput and storage
      description: |
        Returns up to one hour of samples, summed over all nodes. Each node keeps its samples in memory, so they begin
        when the node started.
      parameters:
        - name: window
          in: query
          description: How far back to go, from `10s` to `1h`.
          schema: { type: string, pattern: "^[0-9]{1,9}(ms|s|m|h)$", default: 1h }
      responses:
        "200":
          description: The samples, oldest first.
          content:
            application/json:
              schema:
                type: object
                required: [interval, points, missing_nodes]
                properties:
                  interval: { description: The time between two points., $ref: "#/components/schemas/Duration" }
                  points:
                    type: array
                    items: { $ref: "#/components/schemas/HistoryPoint" }
                  missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/tickets:
    post:
      operationId: makeTicket
      security: [{ token: ["streams:read"] }]
      tags: [tokens]
      summary: Create a ticket
      description: |
        Creates a short-lived ticket that lets a browser read one stream or view with `EventSource`, which cannot send an
        `Authorization` header. Your backend requests the ticket with its own token and passes the returned `url` to the
        web page.

        A ticket opens one connection. After that, it is valid only for reconnecting with a `Last-Event-ID` that was
        received with the same ticket. Browsers send that header automatically. Less than an hour after `expires_at`, a
        live read ends and a reconnect gets 401. The ticket
        becomes invalid when the token that created it expires or is revoked. If the page has a different origin, add
        that origin to `--cors-origins`.

        With the path `/v1/sql`, the ticket runs one statement with its parameters, and nothing else. This requires
        authentication to be on, the scope `sql:run`, and `streams:read` for every stream in the statement.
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
                  description: |
                    The records path of a stream or shard, the path of the rows or one row of a view, or a Durable Streams path, without a query string.
                    Percent-encode the key of a row. For several streams, use
                    `/v1/records?streams=NAME,NAME` or `/v1/records?prefix=TEXT`, which do not support `where`.
                    For a statement, use `/v1/sql`, optionally with the query string of `GET /v1/sql`.
                  type: string
                  pattern: "^/v1/(streams/([A-Za-z0-9][A-Za-z0-9._~-]{0,254}|_audit|_webhook_events)(/shards/[^/?#]+)?/records|views/[A-Za-z0-9][A-Za-z0-9._~-]{0,254}/rows(/[^/?#]+)?|stream/[^?#]+|records[?].+|sql([?].*)?)$"
                ttl:
                  description: The time within which the ticket must first be used, from 1s to 10m. The default is 60s.
                  $ref: "#/components/schemas/Duration"
                where:
                  description: |
                    A SQL condition of up to 2,048 bytes that restricts every read with the ticket, such as
                    `user = 'ada'`. The reader's own `where` and `select`, and their errors and warnings, see only the
                    records or rows that match it. It is signed but not encrypted. It requires authentication to be on.
                    The limit includes the values of its parameters. A value takes the type of what it is compared with,
                    and a mismatch that cannot be converted hides the record or row. `LIKE` is case-sensitive, and a
                    parameter or column that is only a part of a pattern has no wildcards.
                  type: string
                  minLength: 1
                sql:
                  description: The statement, if the path is `/v1/sql`. With its parameters, it can take 7 KiB after percent-encoding.
                  type: string
                params:
                  description: The parameters of `sql`, as an object or an array, or those of `where`, as an object.
                  # With `oneOf`, the TypeScript client of openapi-generator would send an empty object instead.
                  if: { type: object }
                  else: { type: array }
                session:
                  description: |
                    Set to `true` for a reading session, such as a catch-up read followed by live reads. The ticket is
                    reusable, and its `ttl` is `10m` by default and at most `24h`.
                  type: boolean
                reusable:
                  description: Set to `true` to allow any number of requests within `ttl`, for a tool that fetches a URL several times.
                  type: boolean
            example: { path: /v1/streams/orders/records, ttl: 60s }
      responses:
        "201":
          description: The ticket.
          content:
            application/json:
              schema:
                type: object
                required: [ticket, url, expires_at]
                properties:
                  ticket: { type: string }
                  url: { description: The path with the ticket as a query parameter. You can append more parameters with `&`., type: string }
                  expires_at: { $ref: "#/components/schemas/Time" }
        "400": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console/session:
    put:
      operationId: signIn
      security: [{ token: [] }]
      tags: [tokens]
      summary: Sign in to the console
      description: |
        Sets a session cookie that authenticates the browser in place of the token for up to twelve hours. The server
        accepts the cookie only on requests that the browser marks as same-origin with `Sec-Fetch-Site`. Browsers send
        that header only over TLS and to localhost.
      responses:
        "204":
          description: The session cookie was set.
          headers: &session
            Set-Cookie: { description: The session cookie., schema: { type: string } }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: signOut
      security: []
      tags: [tokens]
      summary: Sign out of the console
      responses:
        "204":
          description: The session cookie was cleared.
          headers: *session
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /livez:
    get:
      operationId: livez
      security: []
      tags: [operation]
      summary: Check liveness
      description: Health check that reports whether the server process is running.
      responses:
        "200":
          description: The server is running.
          content:
            application/json:
              schema:
                type: object
                required: [status]
                properties: { status: { const: ok } }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /readyz:
    get:
      operationId: readyz
      security: []
      tags: [operation]
      summary: Check readiness
      description: Health check that reports whether the server can accept appends.
      responses:
        "200":
          description: The server is ready.
          content:
            application/json:
              schema:
                type: object
                required: [status]
                properties:
                  status: { const: ok }
                  warnings:
                    description: |
                      Human-readable descriptions of conditions that an operator should fix before they block appends,
                      such as checkpoints that keep failing, and of corrupt data. Omitted if there are none.
                    type: array
                    minItems: 1
                    items: { type: string }
        "400": { $ref: "#/components/responses/Problem" }
        "503":
          description: The server is not ready (`not_ready`). `detail` gives the reason.
          content:
            application/problem+json:
              schema: { $ref: "#/components/schemas/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /metrics:
    get:
      operationId: metrics
      security: [{ token: [metrics:read] }]
      tags: [operation]
      summary: Get Prometheus metrics
      responses:
        "200":
          description: Metrics in the Prometheus text exposition format, version 0.0.4.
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
      summary: Download a backup
      description: |
        Returns a point-in-time backup of the entire server or cluster as a `tar` archive. Requests are handled
        during the backup. The archive contains every record that was acknowledged before the request, and all streams,
        subscriptions (with their progress), connectors and tokens. It includes secrets, so store it securely.

        To restore, run `millrace restore`, which checks the archive. Extracting the archive with `tar x` also produces
        a data directory, but without those checks. An interrupted download is not a valid backup.

        Only one backup can run at a time. Any node of a cluster can take its backup.

        The server verifies the data that it copies. If it finds corruption, it returns 500 `damaged`, or aborts the
        response if that has already started. `/readyz` then names the corrupt file.
      parameters:
        - name: allow_corrupt
          in: query
          description: Complete the backup even if it contains corrupt data.
          schema: { type: boolean, default: false }
      responses:
        "200":
          description: The backup archive.
          headers:
            Content-Disposition:
              description: A file name that includes the time of the backup.
              schema: { type: string }
          content:
            application/x-tar:
              schema: { type: string, format: binary, contentMediaType: application/x-tar }
            # openapi-python-client ignores the type above, and would parse the archive as an error.
            application/octet-stream:
              schema: { type: string, format: binary }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /v1/erasure-list:
    get:
      operationId: exportErasureList
      security: [{ token: [admin] }]
      tags: [operation]
      summary: Export the erasure list
      description: |
        Returns the erasures and token revocations of the last `erasure-list-age` (400 days), including the erasures of
        deleted streams. Pass the document to `millrace restore --erasure-list`, which repeats those that were made after
        its backup. The list has hashes in place of the keys. These can confirm a guessed key, so protect the list like
        a backup.
      responses:
        "200":
          description: The erasure list.
          content:
            application/json:
              schema: { $ref: "#/components/schemas/ErasureList" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }
    post:
      operationId: applyErasureList
      security: [{ token: [admin] }]
      tags: [operation]
      summary: Apply an erasure list
      description: |
        Repeats the erasures of an exported list that this store lacks, because it was restored from an earlier backup.
        Their records are unreadable on every node once the request returns. Records that were appended after an erasure
        are kept. Sending a list again is harmless.

        Revocations are repeated too. The restored token stays listed, but is expired and has no secrets. Its webhooks and
        destinations are paused or handed over.

        A corrupt list, or the list of another store, returns 400 and changes nothing. If a stream cannot take all of its
        erasures at once, the response is `catalog_full`. Send the list again when the pending erasures are done.
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/ErasureList" }
      responses:
        "200":
          description: The list is applied.
          content:
            application/json:
              schema:
                type: object
                required: [applied, warnings]
                properties:
                  applied: { description: The number of erasures and revocations that this request added., type: integer, minimum: 0 }
                  warnings:
                    description: "The remaining steps, such as those for views and queries whose state can still have the keys."
                    type: array
                    items: { type: string }
        "400": { $ref: "#/components/responses/Problem" }
        "409": { $ref: "#/components/responses/Problem" }
        "415": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /openapi.yaml:
    get:
      operationId: openapi
      security: []
      tags: [operation]
      summary: Get the OpenAPI document
      responses:
        "200":
          description: This OpenAPI 3.1 document, in YAML.
          content:
            application/yaml:
              schema: { type: object }
            # openapi-python-client ignores the type above, and would parse the document as an error.
            text/plain:
              schema: { type: string }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /docs:
    get:
      operationId: docs
      security: []
      tags: [operation]
      summary: View the API reference
      description: Returns this document as an HTML page.
      responses:
        "200": { $ref: "#/components/responses/HTMLPage" }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /millrace.js:
    get:
      operationId: getJavaScriptClient
      security: []
      tags: [operation]
      summary: Get the TypeScript client
      description: |
        Returns the client library of this release as one ES module, so that a page needs no build step. A page of another
        origin can import it if `--cors-origins` allows that origin.
      responses:
        "200":
          description: The module, compressed with gzip if `Accept-Encoding` allows it.
          content:
            text/javascript:
              schema: { type: string }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /:
    get:
      operationId: home
      security: []
      tags: [operation]
      summary: View the home page
      description: Returns the console, so that opening the server's address in a browser shows it.
      responses:
        "200": { $ref: "#/components/responses/HTMLPage" }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console:
    get:
      operationId: console
      security: []
      tags: [operation]
      summary: View the console
      description: |
        Returns the web console, which shows problems, streams, subscriptions, connectors, nodes and tokens. The server
        ignores the query string, which only the page's script reads.
      responses:
        "200": { $ref: "#/components/responses/HTMLPage" }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console/{page}:
    parameters:
      - name: page
        in: path
        required: true
        description: The page of the console.
        schema: { type: string }
        example: streams
    get:
      operationId: consolePage
      security: []
      tags: [operation]
      summary: View a page of the console
      description: Returns the console, opened at this page.
      responses:
        "200": { $ref: "#/components/responses/HTMLPage" }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console/{page}/{name}:
    parameters:
      - name: page
        in: path
        required: true
        description: The page of the console.
        schema: { type: string }
        example: streams
      - name: name
        in: path
        required: true
        description: The resource to show.
        schema: { type: string }
        example: orders
    get:
      operationId: consoleDetailPage
      security: []
      tags: [operation]
      summary: View a resource in the console
      description: Returns the console, opened at this resource.
      responses:
        "200": { $ref: "#/components/responses/HTMLPage" }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

  /console/assets/{folder}/{file}:
    parameters:
      - name: folder
        in: path
        required: true
        description: The folder of the file.
        schema: { type: string }
        example: core
      - name: file
        in: path
        required: true
        description: The name of the file.
        schema: { type: string }
        example: main.js
    get:
      operationId: consoleAsset
      security: []
      tags: [operation]
      summary: Get a file of the console
      description: Returns a script, style sheet or image of the console. File names can change in any release.
      responses:
        "200":
          description: The file, compressed with gzip if `Accept-Encoding` allows it.
          content:
            text/javascript:
              schema: { type: string }
            text/css:
              schema: { type: string }
            image/svg+xml:
              schema: { type: string }
        "304": { $ref: "#/components/responses/FileUnchanged" }
        "400": { $ref: "#/components/responses/Problem" }
        "404": { $ref: "#/components/responses/Problem" }
        default: { $ref: "#/components/responses/Problem" }

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: |
        A token created with `/v1/tokens`, or a JWT from an issuer that the server is configured to trust.
        Authentication is required once the store has had a token, `admin-token-file` or JWT settings. A JWT gets the scope
        `admin` only through `jwt-scope-map`. A client that cannot send a bearer token can send it as the
        password of HTTP Basic authentication, with any user name. The server never sends a Basic challenge.

        Each operation lists the scope that it requires. If it lists several scopes, any one of them is sufficient, and
        `admin` includes all of them. Scopes for streams, subscriptions and queries also name the resource: `streams:read:orders`
        applies to one stream, and `streams:read:orders.*` applies to all streams whose names start with `orders.`.

        Changing, seeking or replaying a subscription, or resending an attempt, also requires `streams:read` for its
        stream. Changing, deleting or controlling a connector also requires `streams:append` for the streams of a source,
        or `streams:read` for the stream of a destination and `streams:append` for its dead-letter stream.
  parameters:
    token:
      name: token
      in: path
      required: true
      description: The name of the token.
      schema: { $ref: "#/components/schemas/Name" }
      example: ci
    inbox:
      name: inbox
      in: path
      required: true
      description: The name of the inbox.
      schema: { $ref: "#/components/schemas/Name" }
      example: github
    ifMatchInbox:
      name: If-Match
      in: header
      description: The ETag of the inbox. The request fails with 412 `revision_mismatch` if the inbox has changed.
      schema: { type: string }
    ifMatchToken:
      name: If-Match
      in: header
      description: |
        Apply the request only if the token has this ETag. Otherwise the server returns 412 `revision_mismatch`.
      schema: { type: string }
    stream:
      name: stream
      in: path
      required: true
      description: The name of the stream.
      schema: { $ref: "#/components/schemas/StreamName" }
      example: orders
    subscription:
      name: subscription
      in: path
      required: true
      description: The name of the subscription.
      schema: { $ref: "#/components/schemas/Name" }
      example: billing
    query:
      name: query
      in: path
      required: true
      description: The name of the continuous query.
      schema: { $ref: "#/components/schemas/Name" }
      example: enrich
    view:
      name: view
      in: path
      required: true
      description: The name of the view.
      schema: { $ref: "#/components/schemas/Name" }
      example: spend
    ifMatchQuery:
      name: If-Match
      in: header
      description: |
        Apply the request only if the query or view has this ETag. Otherwise the server returns 412 `revision_mismatch`.
      schema: { type: string }
    skip:
      name: skip
      in: query
      description: Set to `true` to skip the window that failed, or the input records that were trimmed before they were read.
      schema: { type: boolean, default: false }
    resultFormat:
      name: format
      in: query
      description: The response format. It overrides the `Accept` header.
      schema: { type: string, enum: [json, ndjson, csv, events] }
    exportFormat:
      name: format
      in: query
      description: |
        Returns everything in one response, regardless of the `Accept` header. It does not apply with `live`. CSV has one
        column for each top-level field of the values, and does not support `wait` or `max_bytes`. With those two or
        `limit`, NDJSON is a page. CSV and the rows of a view have the limits of a SQL statement, but need no `sql:run`.
        A request that another site may have caused gets 403 `foreign_origin` unless it has a ticket.
      schema: { type: string, enum: [ndjson, csv] }
    escapeFormulas:
      name: escape_formulas
      in: query
      description: |
        In CSV, text that a spreadsheet would run as a formula, such as `+15550100`, gets a leading apostrophe. Set to
        `false` to export it unchanged.
      schema: { type: boolean }
    fresh:
      name: fresh
      in: query
      description: |
        Whether to wait until the view or table includes every record that was appended before the request. The default is
        `true`, except with `page_token` or `live`. With `false`, the server returns the last stored rows at once.

        The request also waits for the queries and views upstream. If one of them, or the view itself, is paused or has
        failed and has unprocessed records, the server returns 409 `view_stopped`. If the view does not catch up in time,
        it returns 503. A view with `refresh` runs its statement at once if it has new records or reads the clock.
      schema: { type: boolean }
    force:
      name: force
      in: query
      description: |
        Set to `true` to accept that the request discards the only copy of some data, or duplicates output. Otherwise such
        a request changes nothing and returns 409 `force_required`, whose `detail` lists every consequence.
      schema: { type: boolean, default: false }
    createSourceStreams:
      name: create
      in: query
      description: |
        Set to `true` to create the missing streams of a source, which requires `streams:create` or `streams:manage` for
        them. They remain if the request then fails, and when the source is deleted.
      schema: { type: boolean }
    createSourceTables:
      name: table
      in: query
      description: Set to `true` to create the missing streams of a source as tables. The existing ones must be tables.
      schema: { type: boolean, default: false }
    connector:
      name: connector
      in: path
      required: true
      description: The name of the connector.
      schema: { $ref: "#/components/schemas/Name" }
      example: items
    node:
      name: node
      in: path
      required: true
      description: The name of the node.
      schema: { $ref: "#/components/schemas/Name" }
      example: n1
    connectorType:
      name: type
      in: path
      required: true
      description: The name of the connector type.
      schema: { $ref: "#/components/schemas/Name" }
      example: source-faker
    ifMatchConnector:
      name: If-Match
      in: header
      description: |
        Apply the request only if the connector has this ETag. Otherwise the server returns 412 `revision_mismatch`.
      schema: { type: string }
    shard:
      name: shard
      in: path
      required: true
      description: The index of the shard, starting at 0.
      schema: { type: integer, minimum: 0, maximum: 1023 }
      example: 0
    stats:
      name: stats
      in: query
      description: Set to `true` to include the field `stats`.
      schema: { type: boolean, default: false }
    dryRun:
      name: dry_run
      in: query
      description: Set to `true` to change nothing, and to get the effect that the request would have now.
      schema: { type: boolean, default: false }
    pageSize:
      name: page_size
      in: query
      description: The maximum number of items per page.
      schema: { type: integer, minimum: 1, maximum: 1000, default: 100 }
    pageToken:
      name: page_token
      in: query
      description: The `next_page_token` from the previous page. An invalid token returns 400 `bad_page_token`.
      schema: { type: string }
    ifNoneMatch:
      name: If-None-Match
      in: header
      description: One or more ETags. The server returns 304 if any of them matches the current ETag.
      schema: { type: string }
    ifMatchStream:
      name: If-Match
      in: header
      description: |
        Apply the request only if the stream has this ETag. Otherwise the server returns 412 `revision_mismatch`.
      schema: { type: string }
    ifMatchSubscription:
      name: If-Match
      in: header
      description: |
        Apply the request only if the subscription has this ETag. Otherwise the server returns 412 `revision_mismatch`.
      schema: { type: string }
    ifMatchTail:
      name: If-Match
      in: header
      description: |
        The expected tail of the shard (the offset of the next record), in double quotes. If the tail is different, the
        server returns 412 `tail_moved` with the current `tail`.
      schema: { type: string, pattern: '^"(0|[1-9][0-9]{0,18})"$' }
      example: '"1044"'
    keyPointer:
      name: key_pointer
      in: query
      description: |
        For JSON and NDJSON bodies, a JSON pointer (RFC 6901) to the field of each value to use as the record key. If
        the field is a string, its content is the key. If it is a number, `true` or `false`, its literal text is the
        key. If any record has no such field, the server returns 400 `key_not_found` and appends nothing.
      schema: { type: string, pattern: "^(/([^/~]|~[01])*)*$" }
      example: /user/id
    stream_:
      name: stream
      in: query
      description: |
        Set to `true` to append lines as they arrive, with no limit on the number of lines or the size of the body.
        `PUT` always works this way. See [Upload lines as records](#/paths/~1v1~1streams~1{stream}~1records/put).
      schema: { type: boolean }
    split:
      name: split
      in: query
      description: |
        Appends each element of a JSON array as a separate record. The value is `true` if the body is the array, or a
        JSON pointer (RFC 6901) to it, in which `*` stands for every element of an enclosing array. The rest of the
        document is stored in the header `event-envelope` of each record. A body that would be stored as opaque bytes,
        such as `text/plain`, is parsed as JSON.
      schema: { anyOf: [{ type: boolean }, { type: string, pattern: "^(/([^/~]|~[01])*)+$" }] }
    appendFormat:
      name: format
      in: query
      description: |
        Overrides the content type, for senders that cannot set it. `concatenated` means JSON objects or arrays that
        follow each other with or without whitespace. `text` stores each line that is not empty as a `text/plain` record.
      schema: { type: string, enum: [json, ndjson, concatenated, text] }
    appendKey:
      name: key
      in: query
      description: Replaces the header `Record-Key`, in which `fetch` cannot send characters outside ASCII.
      schema: { type: string }
    appendDeadLetter:
      name: dead_letter
      in: query
      description: |
        A stream for the records that are invalid JSON, are too large, lack their key or do not fit the stream's `columns`.
        The other records are appended, and the response counts both. The token needs the scope `streams:append` for both
        streams. A missing dead-letter stream is created under the same conditions as the stream itself.

        A dead letter has the headers `millrace-stream`, `millrace-reason` (an error code) and `millrace-error`, and in a
        batch `millrace-line` or `millrace-index`. An oversized value is cut into consecutive records with the headers
        `millrace-part` and `millrace-parts`.

        This parameter applies to JSON, NDJSON and the values of `format`. It cannot be combined with `stream=true`,
        `If-Match`, `Stream-Seq` or `Stream-Closed`.
      schema: { type: string, pattern: "^[A-Za-z0-9][A-Za-z0-9._~-]{0,254}$" }
    deduplicate:
      name: deduplicate
      in: query
      description: |
        Set to `body` to derive an idempotency key from the request, for senders that cannot set `Idempotency-Key`. An
        identical request within ten minutes is then a duplicate. While the first one is in progress, it gets 429
        `overloaded` instead of 409.
      schema: { type: string, enum: [body] }
    from:
      name: from
      in: query
      description: |
        The position at which to start: `earliest`, `tail` (new records only), a time (`@TIME`), or a negative count
        such as `-100` for the last 100 records of each shard. When you read a single shard, you can also specify an
        offset. An offset below `earliest` returns 410 `trimmed`, and an offset beyond the tail returns 416
        `beyond_tail`.
      schema: { type: string, default: earliest }
    cursor:
      name: cursor
      in: query
      description: |
        The cursor from an earlier response, to continue where that response ended. An invalid cursor returns 400
        `bad_cursor`. If the stream has since been deleted and recreated, the server returns 410 `stream_replaced`.
      schema: { type: string }
    limit:
      name: limit
      in: query
      description: |
        The maximum number of records to return. A live response ends after this many records.

        By default, a JSON page holds at most 1,000 records and 1 MiB. NDJSON and octet-stream responses contain all
        records up to the tail, unless you set `limit`, `max_bytes` or `wait`. They then return one page, with the same
        defaults as JSON.
      schema: { type: integer, minimum: 1, maximum: 10000 }
    maxBytes:
      name: max_bytes
      in: query
      description: |
        The approximate maximum size of a page in bytes (see `limit`). A page includes the first record even if that
        record is larger. Cannot be used with live reads.
      schema: { type: integer, minimum: 1, maximum: 16777216 }
    wait:
      name: wait
      in: query
      description: |
        How long to wait for records if none are available (long polling), at most 60s. Cannot be used with live reads,
        which wait indefinitely.
      schema: { type: string, pattern: "^[0-9]{1,9}(ms|s|m)$" }
    key:
      name: key
      in: query
      description: Return only records with this key.
      schema: { type: string }
    where:
      name: where
      in: query
      description: |
        Return only records that match this SQL condition, such as `total > 100 AND country = 'DE'`. The top-level JSON
        fields of a record are its columns. The text may have up to 4 KiB, and no subqueries or aggregates. Invalid SQL
        returns 422 `invalid_sql` before the response starts.

        Cursors advance over records that do not match, and `limit` counts matches. `from=-N` counts all records. A page
        scans at most 64 MiB, so it may be empty although `up_to_date` is false. Scanned bytes count against the token's
        byte rate. A node serves at most 4,096 distinct filters on live reads, and then returns 429 `sql_busy`.
      schema: { type: string, minLength: 1 }
    select:
      name: select
      in: query
      description: |
        Replace the value of each record with a JSON object of these SQL expressions, such as `id, total * 2 AS twice`.
        The shard, offset, timestamp, key and headers remain.
      schema: { type: string, minLength: 1 }
    rowCondition:
      name: where
      in: query
      description: |
        Return only rows that match this SQL condition, such as `customer = :id AND total > 100`. Its columns are the
        fields of the row, `_key` and `_value`. The text may have up to 4 KiB with the values of its parameters, and no
        subqueries or aggregates. If it compares `_key` or the view's first `GROUP BY` terms with values, only those
        rows are read.
      schema: { type: string, minLength: 1 }
    rowProjection:
      name: select
      in: query
      description: Replace each row with a JSON object of these SQL expressions, such as `id, total * 2 AS twice`. The key remains.
      schema: { type: string, minLength: 1 }
    until:
      name: until
      in: query
      description: Stop before this time (`@TIME`). When you read a single shard, you can also specify an offset.
      schema: { type: string }
    incarnation:
      name: incarnation
      in: query
      description: |
        The expected incarnation of the stream. If the stream has a different incarnation, the server returns 410
        `stream_replaced`. With this parameter, a page that ends before the tail can be cached for an hour
        (`Cache-Control` has `max-age=3600`).
      schema: { $ref: "#/components/schemas/UInt64" }
    live:
      name: live
      in: query
      description: Keep the response open and deliver new records as server-sent events or NDJSON.
      schema: { enum: [sse, ndjson] }
    event:
      name: event
      in: query
      description: For server-sent events, the name of the events that contain records.
      # openapi-python-client would send a `default`, and a page of rows rejects this parameter.
      schema: { enum: [record, message], x-default: record }
    batch:
      name: batch
      in: query
      description: For server-sent events, send arrays of records in `batch` events instead of one event per record.
      schema: { type: boolean, default: false }
    lastEventID:
      name: Last-Event-ID
      in: header
      description: The ID (a cursor) of the last event that the client received. Browsers send it when they reconnect.
      schema: { type: string }
    lastEventIDInQuery:
      name: lastEventId
      in: query
      description: An alternative to the `Last-Event-ID` header, for `EventSource` polyfills that cannot set headers.
      schema: { type: string }
    ticket:
      name: ticket
      in: query
      description: A ticket from `POST /v1/tickets`, used instead of a token.
      schema: { type: string }
    recordKey:
      name: Record-Key
      in: header
      description: The key of the record, if the request contains a single record.
      schema: { type: string }
      example: u1
    recordHeader:
      name: Record-Header-NAME
      in: header
      description: |
        Sets the record header `NAME`, if the request contains a single record. The name is stored in lower case. You
        can send several of these headers with different names.

        The `traceparent` header of the request (W3C Trace Context) is copied to the record unless the record has its
        own. Webhooks forward it.
      schema: { type: string }
    producerID:
      name: Producer-Id
      in: header
      description: |
        Identifies an idempotent producer, so that the server can deduplicate retries and append each request exactly
        once. Send it together with `Producer-Epoch` and `Producer-Seq`. Each shard stores the epoch of the producer and
        its last five sequence numbers, each with a digest of the request (body, content type, key and headers). Up to
        five requests can be in flight at once, and they can arrive in any order.

        - A retry of an appended request returns the original offsets and `"duplicate":true`.
        - A request that arrives early waits briefly for the requests before it. If they do not arrive, it returns 409
          `sequence_gap` with `expected_seq`, and you should retry it. Several streams can share one counter: a request
          to the URL of a stream does not wait for sequence numbers that other streams have stored.
        - A different request with the same sequence number returns 422 `sequence_reused`.
        - A sequence number that is too old to deduplicate returns 409 `sequence_too_old`.
        - A lower epoch returns 403 `stale_producer`.
      schema: { type: string, minLength: 1, maxLength: 255 }
    producerEpoch:
      name: Producer-Epoch
      in: header
      description: The epoch of the producer. A higher epoch fences (rejects) later requests that have a lower one.
      schema: { $ref: "#/components/schemas/UInt64" }
    producerSeq:
      name: Producer-Seq
      in: header
      description: The sequence number of this request within the epoch.
      schema: { $ref: "#/components/schemas/UInt64" }
    streamClosed:
      name: Stream-Closed
      in: header
      description: |
        With `true`, these are the last records, and the whole stream is closed. A rejected request closes nothing.
      schema: { type: boolean }
      example: false
    streamSeq:
      name: Stream-Seq
      in: header
      description: |
        The append succeeds only if this value is greater, byte by byte, than the last one that the shard accepted.
        Otherwise it returns 409 `stale_stream_seq`. A stream of several shards requires the URL of a shard.
      schema: { type: string, minLength: 1, maxLength: 255 }
    create:
      name: create
      in: query
      description: |
        Whether to create the stream, with one shard, if it does not exist. That requires the scope `streams:create` or
        `streams:manage`. The default is true only if the token has `streams:create` itself for the name.
      schema: { type: boolean }
    createContentType:
      name: content_type
      in: query
      description: The fixed content type of the stream, if this request creates it.
      schema: { type: string, pattern: "^[A-Za-z0-9.+_-]{1,127}/[A-Za-z0-9.+_-]{1,127}(;.*)?$" }
    createExpiresAt:
      name: expires_at
      in: query
      description: The time at which the stream is deleted, if this request creates it.
      schema: { $ref: "#/components/schemas/Time" }
    createCloseAfter:
      name: close_after
      in: query
      description: The time without an append after which the stream is closed, if this request creates it.
      schema: { $ref: "#/components/schemas/Duration" }
    createIdleTTL:
      name: idle_ttl
      in: query
      description: The idle time after which the stream is deleted, if this request creates it.
      schema: { $ref: "#/components/schemas/Duration" }
    idempotencyKey:
      name: Idempotency-Key
      in: header
      description: |
        Deduplicates retries of this request. A key identifies one request to the stream, regardless of which shards
        receive the records. Keys survive a server crash, including `kill -9`.

        Every key lasts at least ten minutes, and each shard keeps its latest 100,000 keys for a day. If more than 20 shards
        of a node hold over 100 keys, they share 2,000,000 such keys equally.

        - A retry is not appended again. It returns the original offsets and `"duplicate":true`.
        - Reusing the key with a different body, content type, record key, record header, `key_pointer` or shard returns
          422 `idempotency_mismatch`.
        - Any request with the key while the first is still in progress returns 409 `idempotency_in_progress`.
        - If the shard has reached its limit on keys, the server returns 429 `idempotency_full`.
        - If a request is rejected with `applied: no`, its key can be used again.

        For an upload (`PUT`, or `POST` with `stream=true`), you can resend the same body for one day, and the server
        appends only the missing lines.
      schema: { type: string, minLength: 1, maxLength: 255 }
    contentEncoding:
      name: Content-Encoding
      in: header
      description: |
        Set to `gzip` or `zstd` if the body is compressed. Size limits apply to the decompressed body. Streaming uploads
        accept only `gzip`.
      schema: { enum: [gzip, x-gzip, zstd, identity, ""] }

  headers:
    ViewState:
      description: Present only if the view is not running, so its rows may be stale.
      schema: { $ref: "#/components/schemas/StaleViewState" }
    RowWarnings:
      description: A JSON array of strings. Present if the rows may be stale or incomplete because of their input.
      schema: { type: string }
    StreamNextOffset:
      description: The offset at which to continue reading. Offsets are opaque, and sort as text.
      schema: { type: string }
    StreamUpToDate:
      description: Present if the response reaches the tail.
      schema: { type: string, enum: ["true"] }
    StreamClosed:
      description: Present if the stream is closed and no data follows `Stream-Next-Offset`.
      schema: { type: string, enum: ["true"] }
    StreamCursor:
      description: The value of `cursor` for the next live read.
      schema: { type: string }
    StreamTTL:
      description: The idle time in seconds after which the stream is deleted.
      schema: { type: integer }
    StreamExpiresAt:
      description: The time at which the stream is deleted.
      schema: { type: string }
    ETag:
      description: The version of the resource's settings. It changes whenever they are updated.
      schema: { type: string }

  responses:
    HTMLPage:
      description: An HTML page.
      content:
        text/html:
          schema: { type: string }
    Query:
      description: The settings and status of the query.
      headers: { ETag: { $ref: "#/components/headers/ETag" } }
      content:
        application/json:
          schema: { $ref: "#/components/schemas/ContinuousQuery" }
    View:
      description: The settings and status of the view.
      headers: { ETag: { $ref: "#/components/headers/ETag" } }
      content:
        application/json:
          schema: { $ref: "#/components/schemas/ContinuousQuery" }
    FileUnchanged:
      description: The file has not changed. Its ETag matches `If-None-Match`.
    Problem:
      description: An error, in the problem details format of RFC 9457.
      headers:
        Retry-After:
          description: The number of seconds to wait before retrying. Sent with 429, 503 and 507.
          schema: { type: integer }
        RateLimit-Policy:
          description: |
            The limits that apply to the caller, for example `"requests";q=100;w=1`. Also sent with successful
            responses.
          schema: { type: string }
        RateLimit:
          description: The remaining quota for each limit, for example `"requests";r=99;t=1`.
          schema: { type: string }
        Allow:
          description: The methods that the path supports. Sent with 405.
          schema: { type: string }
      content:
        application/problem+json:
          schema: { $ref: "#/components/schemas/Problem" }

  # Request bodies have `x-default` instead of `default`. Generated Python clients send each `default`, so an update
  # would reset the settings that it does not name.
  schemas:
    Name:
      type: string
      pattern: "^[A-Za-z0-9][A-Za-z0-9._~-]{0,254}$"
    StreamName:
      description: |
        The name of a stream. `_audit` is reserved for the audit log, and `_webhook_events` for
        [events about webhooks](#/components/schemas/WebhookEvent). Clients cannot create them or append to them, and
        need a scope with the exact name to use them.
      type: string
      pattern: "^([A-Za-z0-9][A-Za-z0-9._~-]{0,254}|_audit|_webhook_events)$"
    UInt64:
      description: An unsigned 64-bit integer as a decimal string.
      type: string
      pattern: "^(0|[1-9][0-9]{0,19})$"
      examples: ["1044"]
    Offset:
      description: The position of a record in its shard.
      type: string
      pattern: "^(0|[1-9][0-9]{0,18})$"
      examples: ["1044"]
    Time:
      description: An RFC 3339 timestamp in UTC with milliseconds.
      type: string
      format: date-time
      examples: ["2026-01-01T00:00:00.000Z"]
    AtTime:
      description: An RFC 3339 timestamp with the prefix `@`.
      type: string
      pattern: "^@[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\\.[0-9]{1,3})?Z$"
      examples: ["@2026-01-01T00:00:00Z"]
    Duration:
      description: A positive integer followed by a unit (`ms`, `s`, `m`, `h` or `d`).
      type: string
      pattern: "^[1-9][0-9]{0,9}(ms|s|m|h|d)$"
      examples: ["7d"]
    DurationOrZero:
      description: A non-negative integer followed by a unit (`ms`, `s`, `m`, `h` or `d`).
      type: string
      pattern: "^(0|[1-9][0-9]{0,9})(ms|s|m|h|d)$"
      examples: [0s]
    NextPageToken:
      description: Pass this value as `page_token` to get the next page. It is empty on the last page.
      type: string
    Retention:
      description: The retention policy. The oldest records are deleted when either limit is reached.
      type: object
      additionalProperties: false
      properties: &retention
        age:
          description: |
            The maximum age of a record. Null means no age limit, which is the default. A stream that is created as a table,
            and the stream of a view, default to 7d; see `default_retention`. An age that you set deletes records even if
            a reader has not processed them. It must be longer than the `delay` of each subscription.
          anyOf:
            - { $ref: "#/components/schemas/Duration" }
            - { type: "null" }
        bytes:
          description: The maximum size of the stream, divided among its shards. Null (the default) means no size limit.
          anyOf:
            - { type: string, pattern: "^([1-9][0-9]{0,17}|[1-8][0-9]{18}|[1-9][0-9]{0,8}(KiB|MiB|GiB))$" }
            - { type: "null" }
    RetentionResponse:
      description: The response form of `Retention`.
      type: object
      properties: *retention
    CountLimit:
      description: Null (the default) means no limit.
      anyOf: [{ type: integer, minimum: 1, maximum: 1000000000 }, { type: "null" }]
    BytesLimit:
      description: Null (the default) means no limit.
      anyOf:
        - { type: string, pattern: "^([1-9][0-9]{0,17}|[1-8][0-9]{18}|[1-9][0-9]{0,8}(KiB|MiB|GiB))$" }
        - { type: "null" }
    TokenLimits:
      description: |
        Rate limits and quotas for a token. Each node enforces the rates and the connection limit separately. Requests
        that use the token's tickets or console session count toward its limits. Throttling one token does not slow down
        other clients.
      type: object
      additionalProperties: false
      properties: &tokenLimits
        requests_per_second:
          description: |
            The maximum request rate. After one idle second, a client can send this many requests in a burst. Requests
            that a limit rejects do not count.
          $ref: "#/components/schemas/CountLimit"
        bytes_per_second:
          description: |
            The maximum data rate, applied separately to request bodies and response bodies. A single body can exceed
            this value, but later requests must then wait until the average is within the limit. Live responses are throttled to
            this rate.
          $ref: "#/components/schemas/BytesLimit"
        live_connections:
          description: |
            The maximum number of concurrent event streams, live NDJSON responses, and long-polling reads and pulls.
          $ref: "#/components/schemas/CountLimit"
        streams:
          description: |
            The token cannot create a stream if this many streams that it can manage or has created already exist. The
            output, dead-letter and view streams of its queries and views count too.
          $ref: "#/components/schemas/CountLimit"
        queries:
          description: The maximum number of queries and views that the token has created.
          $ref: "#/components/schemas/CountLimit"
        stored_bytes:
          description: |
            The maximum total size of the streams that the token can append to, regardless of who wrote the records,
            and of its forks and the outputs and state (`state_bytes`) of its queries and views.
            Usage is checked once per second, or every ten seconds in a cluster. The limit also holds back dead letters
            and source records for these streams, if the token has a scope for that subscription or for connectors.
          $ref: "#/components/schemas/BytesLimit"
      examples:
        - { requests_per_second: 100, bytes_per_second: "1048576", live_connections: 10, streams: 20,
            stored_bytes: "10737418240" }
    TokenLimitsResponse:
      description: The response form of `TokenLimits`.
      type: object
      properties: *tokenLimits
    StreamLimits:
      description: |
        Rate limits and a quota for appends to the stream over HTTP, from all clients combined. Each node enforces the
        rates separately.
      type: object
      additionalProperties: false
      properties: &streamLimits
        requests_per_second: { $ref: "#/components/schemas/CountLimit" }
        bytes_per_second: { $ref: "#/components/schemas/BytesLimit" }
        stored_bytes:
          description: |
            The maximum total size of all shards. An append that would exceed this quota is rejected, whereas
            `retention.bytes` deletes the oldest records. In a cluster, the measured size can be up to one second out of
            date. The quota also applies to dead letters and to the records of source connectors.
          $ref: "#/components/schemas/BytesLimit"
    StreamLimitsResponse:
      description: The response form of `StreamLimits`.
      type: object
      properties: *streamLimits
    LabelName:
      type: string
      pattern: "^[A-Za-z0-9][A-Za-z0-9._~-]{0,62}$"
    StreamContentType:
      description: |
        The media type that every append must have. Case and parameters are ignored. It cannot be changed later.
        For a type other than JSON, a list of records declares it as in
        `application/vnd.millrace.records+json; stream_type="text/plain"`.
      type: [string, "null"]
      pattern: "^[A-Za-z0-9.+_-]{1,127}/[A-Za-z0-9.+_-]{1,127}(;.*)?$"
    StreamExpiresAt:
      description: The time at which the stream is deleted, which must be in the future. It excludes `idle_ttl`.
      anyOf:
        - { $ref: "#/components/schemas/Time" }
        - { type: "null" }
    StreamCloseAfter:
      description: The stream is closed after this long without an append. The maximum is `3650d`.
      anyOf:
        - { $ref: "#/components/schemas/Duration" }
        - { type: "null" }
    StreamIdleTTL:
      description: |
        The stream is deleted after this long without an append, a read or an open live reader. The maximum is `3650d`.
        Leases, retries and unsent webhooks postpone that. It excludes `expires_at`.
      anyOf:
        - { $ref: "#/components/schemas/Duration" }
        - { type: "null" }
    StreamTier:
      description: |
        Uploads the records to the server's bucket, where they remain readable. `retention` covers both tiers. Null stops
        uploads. A server without a bucket returns 409 `tier_not_configured`.
      anyOf:
        - type: object
          required: [local]
          additionalProperties: false
          properties:
            local: { description: "How long records also stay in local storage. The maximum is `retention.age`, or else `3650d`.", $ref: "#/components/schemas/DurationOrZero" }
        - { type: "null" }
    TierResponse:
      type: object
      required: [local]
      properties:
        local: { $ref: "#/components/schemas/DurationOrZero" }
    TierStatus:
      type: object
      required: [available, enabled, local, retention, summary, uploaded_records, waiting_records, bytes, stored_bytes, shards]
      properties:
        available: { description: Whether the server has a bucket., type: boolean }
        enabled: { description: Whether the stream uploads its records., type: boolean }
        local:
          description: The setting `tier.local`, or null.
          anyOf: [{ $ref: "#/components/schemas/DurationOrZero" }, { type: "null" }]
        retention: { description: "The limits for both tiers together.", $ref: "#/components/schemas/RetentionResponse" }
        summary: { description: The combined effect of tiering and retention in plain words., type: string }
        uploaded_records: { description: "The number of retained records in the bucket.", $ref: "#/components/schemas/UInt64" }
        waiting_records: { description: "The number of records that wait for their upload.", $ref: "#/components/schemas/UInt64" }
        bytes: { description: "The size of the uploaded records before compression.", $ref: "#/components/schemas/UInt64" }
        stored_bytes: { description: "Their size in the bucket.", $ref: "#/components/schemas/UInt64" }
        shards:
          type: array
          items:
            type: object
            required: [shard, earliest, local_from, uploaded_to, tail, waiting_records, bytes, stored_bytes]
            properties:
              shard: { type: integer, minimum: 0 }
              earliest: { $ref: "#/components/schemas/Offset" }
              local_from: { description: "Records below this offset are only in the bucket.", $ref: "#/components/schemas/Offset" }
              uploaded_to: { description: "Records below this offset are in the bucket.", $ref: "#/components/schemas/Offset" }
              tail: { $ref: "#/components/schemas/Offset" }
              waiting_records: { $ref: "#/components/schemas/UInt64" }
              bytes: { $ref: "#/components/schemas/UInt64" }
              stored_bytes: { $ref: "#/components/schemas/UInt64" }
    Erasure:
      type: object
      required: [id, state, waiting_for]
      properties:
        id: { $ref: "#/components/schemas/UInt64" }
        state:
          description: >-
            The records are unreadable in every state. `done` means that their bytes are removed too, unless
            `warning` says otherwise, and that no copy is known. `incomplete` means that `copies` remain, until they are
            erased or dismissed. It is final if a stream or another part of the cascade was deleted before its removal was
            confirmed, or before the cascade had reached every resource. `warning` and `waiting_for` then say what can remain.
          anyOf: [{ enum: [removing, done, incomplete] }, { type: string }]
        stream_deleted: { description: Present if the stream has been deleted or has expired., type: boolean }
        key_count: { type: integer, minimum: 1 }
        requested_at: { $ref: "#/components/schemas/Time" }
        completed_at:
          description: When the bytes were removed from this stream. The other parts of a cascade can have finished later. Null if the stream was deleted first.
          anyOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        waiting_for:
          description: Why the removal is not done yet. For a cascade, this includes up to 20 of its unfinished parts.
          type: array
          items: { type: string }
        warning:
          description: |
            Present if bytes can remain, because some node of a cluster is down,
            a resource was deleted before its records were removed, a view read the stream before it was rebuilt,
            or a restore brought back a resource that the erasure had not reached.
            Also present if the ID is no longer listed.
          type: string
        copies:
          description: |
            The known copies that this erasure does not remove. A copy disappears when its resource is deleted, when a later
            erasure of the same keys covers it, or when it is dismissed. Webhooks, consumers, sources, caches and backups
            are not listed.
          type: array
          items: { $ref: "#/components/schemas/KnownCopy" }
        readers_behind:
          description: |
            Up to 100 readers that have not settled a record that deletes one of the keys. Such records stay readable
            until they have. Absent if there are none, and in lists.
          type: array
          items: { $ref: "#/components/schemas/ErasureReader" }
        missed_by:
          description: |
            Up to ten readers that had not settled a record that deletes one of the keys when `erase-reader-timeout`
            ended. Delete the rows of the keys in their copies yourself. Absent if there are none.
          type: array
          items: { $ref: "#/components/schemas/ErasureReader" }
    KnownCopy:
      type: object
      required: [type]
      properties:
        type: { anyOf: [{ enum: [stream, view, query, connector, other] }, { type: string }] }
        name: { description: "Absent for `other`, and if the token cannot see the resource.", type: string }
    ErasureReader:
      type: object
      required: [type]
      properties:
        type: { description: "`subscription`, `connector`, `query` or `view`.", type: string }
        name: { description: "Absent if the token cannot see the reader, or the reader was deleted.", type: string }
    CascadePart:
      type: object
      required: [type, name, action]
      properties:
        type:
          description: The first part is a `stream` or a `table`. The other types are those of a possible copy.
          anyOf:
            - enum: [stream, table, fork_source, fork, query, query_output, view, dead_letters, source_connector, connector, webhook, consumer]
            - { type: string }
        name: { type: string }
        action: { description: What the cascade does in this resource., type: string }
    ErasureList:
      type: object
      required: [format, list_id, exported_at, erasures]
      additionalProperties: true
      properties:
        format: { description: "The version of the format, which is 1.", type: integer }
        list_id: { description: The ID that a store shares with its backups., type: [string, "null"] }
        exported_at: { $ref: "#/components/schemas/Time" }
        erasures:
          description: Oldest first. A part of this array is a valid list too.
          type: array
          items: { $ref: "#/components/schemas/ListedErasure" }
    ListedErasure:
      description: The checksum covers the exact text of every field, so pass the entry on unchanged.
      type: object
      required: [type, name, incarnation, created_at, restore, id, requested_at, ends, hashes, checksum]
      additionalProperties: true
      properties:
        type: { description: "The type of the resource: `stream`, `table`, `view` or `query`, or `token` for a revocation, or `copies` for those that an erasure has left.", type: string }
        name: { description: The name of the resource., type: string }
        copies: { description: "For the type `copies`, their stored form.", type: array, items: {} }
        successor: { description: "For a revocation with `hand_over_to`, the name of that token.", type: string }
        incarnation: { $ref: "#/components/schemas/UInt64" }
        created_at: { description: When the resource was created., type: string }
        input_name: { description: "For an erasure in a state, the input stream, to which `restore` and `ends` refer.", type: string }
        input_incarnation: { $ref: "#/components/schemas/UInt64" }
        input_created_at: { description: When the input stream was created., type: string }
        restore: { description: The ID of the stream's latest restore before the erasure., type: [string, "null"] }
        id: { $ref: "#/components/schemas/UInt64" }
        requested_at: { description: When the erasure was requested., type: string }
        ends:
          description: For each shard, the offset from which records of the keys are kept. Empty for a revocation.
          type: array
          items: { $ref: "#/components/schemas/UInt64" }
        hashes: { description: The hashes of the keys in Base64., type: string }
        checksum: { description: Detects a corrupt entry., type: string }
    PossibleCopy:
      type: object
      required: [type, next_step]
      properties:
        type:
          description: |
            `fork_source`, `fork`, `query_output` and `dead_letters` are streams. `webhook` and `consumer` are
            subscriptions. `other` stands for resources that the token may not see, or for those after the first 1,000.
          anyOf:
            - enum: [fork_source, fork, query, query_output, view, table, dead_letters, source_connector, connector, webhook, consumer, other, http_caches, backups]
            - { type: string }
        name: { description: "Absent for `other`, `http_caches`, `backups`, and the `dead_letters` of appends.", type: string }
        next_step: { description: How to remove the copy without losing other data., type: string }
    StreamSettings:
      type: object
      additionalProperties: false
      properties:
        shards:
          description: The number of shards (partitions). It cannot be changed later.
          type: integer
          minimum: 1
          maximum: 1024
          x-default: 1
        retention: { $ref: "#/components/schemas/Retention" }
        limits: { $ref: "#/components/schemas/StreamLimits" }
        labels: &labels
          type: object
          maxProperties: 64
          propertyNames: { $ref: "#/components/schemas/LabelName" }
          additionalProperties: { type: string, maxLength: 255 }
        content_type: { $ref: "#/components/schemas/StreamContentType" }
        expires_at: { $ref: "#/components/schemas/StreamExpiresAt" }
        idle_ttl: { $ref: "#/components/schemas/StreamIdleTTL" }
        close_after: { $ref: "#/components/schemas/StreamCloseAfter" }
        tier: { $ref: "#/components/schemas/StreamTier" }
        table: { $ref: "#/components/schemas/StreamIsTable" }
        columns:
          description: |
            The columns by name, each as an object or only its type. Every appended record must then be a JSON object that
            fits them and has no other fields, or `null` with a key. Otherwise, the append gets 400 `column_mismatch`.
            Fields that start with `_ab_cdc_` are not checked. SQL and filters use the types, and reject other column names.

            Sources, queries and dead letters cannot be written to such a stream.
          type: [object, "null"]
          maxProperties: 1024
          propertyNames: { $ref: "#/components/schemas/ColumnName" }
          additionalProperties:
            anyOf:
              - { $ref: "#/components/schemas/ColumnType" }
              - { $ref: "#/components/schemas/Column" }
          examples:
            - { id: { type: bigint, key: true }, units: { type: integer, required: true }, note: text }
    ColumnName:
      description: Up to 255 bytes. The names of a record's metadata, such as `_key` and `_ab_cdc_deleted_at`, are reserved.
      type: string
      minLength: 1
      maxLength: 255
    ColumnType:
      description: |
        `text`, `boolean`, `integer`, `bigint`, `numeric`, `double precision`, `date`, `timestamp`, `timestamptz`, `uuid`,
        `json`, `enum`, or `numeric` with a precision of up to 38 and a scale, as in `numeric(10,2)`.
      type: string
      examples: [bigint, "numeric(10,2)"]
    Column:
      type: object
      additionalProperties: false
      required: [type]
      properties:
        type: { $ref: "#/components/schemas/ColumnType" }
        required: { description: Whether the field must be present and not null., type: boolean }
        key:
          description: |
            Whether the column is part of the record's key, which makes it required. The key is the text of one column, or
            a JSON array of several in the order of the columns. It cannot have the type `json`, `numeric` or
            `double precision`.
          type: boolean
        values:
          description: The values of an `enum`, in ascending order. Other types cannot have this field.
          type: array
          minItems: 1
          uniqueItems: true
          items: { type: string }
    ColumnPatch:
      description: The fields of a `Column` to change. A new column needs `type`.
      type: object
      additionalProperties: false
      properties:
        type: { $ref: "#/components/schemas/ColumnType" }
        required: { type: [boolean, "null"] }
        key: { type: [boolean, "null"] }
        values: { type: [array, "null"], minItems: 1, uniqueItems: true, items: { type: string } }
    ColumnResponse:
      description: A `Column`. The fields `required` and `key` are present only if true, and a key has no `required`.
      type: object
      required: [type]
      properties:
        type: { $ref: "#/components/schemas/ColumnType" }
        required: { type: boolean }
        key: { type: boolean }
        values: { type: array, items: { type: string } }
    StreamIsTable:
      description: |
        Whether the stream is a table, which keeps the latest record of each key as a row, whatever its retention is.
        Each record must then be JSON and have a key, and the value `null` deletes the row. A table stays a table.
      type: boolean
    TableStatus:
      type: object
      required: [table, columns]
      properties:
        table: { description: "Whether the stream is a table. If it is not, only `columns` follows.", type: boolean }
        columns:
          description: Empty unless a user or a source has declared the columns, or those of a view's input.
          type: array
          items:
            type: object
            required: [name, type]
            properties:
              name: { type: string }
              type: { description: "The declared type, or else the JSON type.", type: [string, "null"] }
        state: { description: "`starting`, `running`, `backoff`, or `unknown` if its node does not respond.", type: string }
        complete:
          description: |
            False during the first snapshot, and if records had been trimmed or lost when the table began, until its source
            has completed a snapshot.
          type: boolean
        loading:
          description: Whether a source has yet to begin, or is in the middle of a snapshot of this table.
          type: boolean
        rows: &optionalCount
          anyOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        state_bytes: *optionalCount
        lag:
          description: The number of records that the rows do not include yet.
          anyOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        records_rejected:
          description: The number of records without a key or a JSON value, which are no rows.
          anyOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        last_error:
          type: [object, "null"]
          properties:
            message: { type: string }
            at: { $ref: "#/components/schemas/Time" }
        node: { description: The node that keeps the rows., type: [string, "null"] }
        warnings: { type: array, items: { type: string } }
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
        content_type: { $ref: "#/components/schemas/StreamContentType" }
        expires_at: { $ref: "#/components/schemas/StreamExpiresAt" }
        idle_ttl: { $ref: "#/components/schemas/StreamIdleTTL" }
        close_after: { $ref: "#/components/schemas/StreamCloseAfter" }
        tier: { $ref: "#/components/schemas/StreamTier" }
        table: { $ref: "#/components/schemas/StreamIsTable" }
        columns:
          description: |
            The columns to add or change. Null removes one column, or all of them. Stored records are not checked again.
            Once the stream has records, its key columns cannot be replaced by others.
          type: [object, "null"]
          propertyNames: { $ref: "#/components/schemas/ColumnName" }
          additionalProperties:
            anyOf:
              - { $ref: "#/components/schemas/ColumnType" }
              - { $ref: "#/components/schemas/ColumnPatch" }
              - { type: "null" }
    SQLResult:
      type: object
      required: [columns, rows, row_count, scanned, elapsed, warnings]
      properties:
        columns: { type: array, items: { type: string } }
        rows:
          description: Each row has one JSON value for each column.
          type: array
          items: { type: array, items: {} }
        row_count: { type: integer }
        scanned:
          description: The records and stored bytes that the statement read.
          type: object
          required: [records, bytes]
          properties:
            records: { type: string, pattern: "^[0-9]+$" }
            bytes: { type: string, pattern: "^[0-9]+$" }
        elapsed: { $ref: "#/components/schemas/DurationOrZero" }
        warnings:
          description: Likely mistakes, such as a field that occurs in no record.
          type: array
          items: { type: string }
    QueryStart:
      description: The position in the inputs at which processing starts. A `latest` table is always read from its beginning.
      anyOf:
        - { enum: [earliest, tail] }
        - { $ref: "#/components/schemas/AtTime" }
      x-default: earliest
    QueryJoins:
      description: |
        How each table other than the source is joined, by its name in the statement. An entry has either `latest`, or
        `before` and `after`. Views allow only `latest`.
      type: object
      additionalProperties:
        type: object
        additionalProperties: false
        properties: &queryJoin
          latest: { description: "The table has the newest record of each key, or the rows of a view. A `null` value deletes its key.", type: boolean }
          before: { description: The table has the records from this long before the source record., $ref: "#/components/schemas/DurationOrZero" }
          after: { description: The table has the records until this long after the source record., $ref: "#/components/schemas/DurationOrZero" }
          immediate: { description: "Writes each match of an inner interval join at once, instead of at the end of the interval.", type: boolean }
          stream: { description: "The stream, if its name differs from that of the table, as in a self-join.", $ref: "#/components/schemas/StreamName" }
    QueryJoinsResponse:
      description: The response form of `QueryJoins`.
      type: object
      additionalProperties:
        type: object
        properties: *queryJoin
    QueryTables:
      description: |
        The inputs that are read as tables: the latest record of each key, where a `null` value or a non-null
        `_ab_cdc_deleted_at` deletes the row. A view over tables equals its statement run over their current rows. A
        view that a view reads outside `join` is added automatically. A query over a table passes deletes on as `null`.
      anyOf:
        - { type: array, maxItems: 32, items: { type: string } }
        - { type: string }
        - { type: "null" }
    ViewPer:
      description: The result columns for whose values `ORDER BY … LIMIT` keeps separate top lists.
      anyOf:
        - { type: array, maxItems: 32, items: { type: string } }
        - { type: string }
        - { type: "null" }
    QueryOutput:
      description: The stream that receives one record for each result row.
      $ref: "#/components/schemas/Name"
    QueryKey:
      description: The result column whose value becomes the key of each output record. By default, output keeps the key of its source record.
      type: string
    QueryWindow:
      description: |
        Runs the statement once for each window of event time, with the parameters `:start` and `:end` in milliseconds.
        Use `size` for tumbling windows, `size` and `every` for hopping windows, or `gap` and `by` for sessions.
      type: object
      additionalProperties: false
      properties: &queryWindow
        size:
          description: A duration, or a number of calendar weeks (`w`), months (`mo`) or years (`y`).
          type: string
          pattern: "^[1-9][0-9]{0,9}(ms|s|m|h|d|w|mo|y)$"
        zone: { description: "The time zone, such as `Europe/Berlin`, of tumbling windows of whole days, weeks or months.", type: string }
        where: { description: A SQL condition that a record must meet to enter a window or extend a session., type: string }
        every: { $ref: "#/components/schemas/Duration" }
        gap: { description: The inactivity that ends a session., $ref: "#/components/schemas/Duration" }
        by: { description: A SQL expression. Each of its values has its own sessions., type: string }
    QueryWindowResponse:
      description: The response form of `QueryWindow`.
      type: object
      properties: *queryWindow
    QueryTime:
      description: |
        A SQL expression that gives the event time of a record in milliseconds or RFC 3339, or an object with one
        expression for each table. The default is `_time`, the time of the append.
      anyOf:
        - { type: string }
        - { type: object, additionalProperties: { type: string } }
    QueryLateness:
      description: |
        How far the watermark stays behind the highest event time. A new query that sets `time` must set it too. The
        default is 2s for a query without `time`, a preview and a live statement.
      $ref: "#/components/schemas/DurationOrZero"
    QueryIdle:
      description: |
        The silence after which a shard no longer holds the watermark back, so that the windows of a quiet stream close.
        The default is 75s with `time`, and 5s without. Null turns this off.
      anyOf: [{ $ref: "#/components/schemas/Duration" }, { type: "null" }]
    ViewKeep:
      description: |
        Removes rows that have not changed for this long. By default, rows are kept forever. A view with `refresh`
        instead drops the records of plain streams that were appended longer ago.
      anyOf: [{ $ref: "#/components/schemas/Duration" }, { type: "null" }]
    ViewRefresh:
      description: |
        An interval from `1s` to `30d`, with which any `SELECT` statement can be a view. The view stores its inputs, runs
        the statement again if they have changed or it reads the clock, and publishes only the rows that differ. It does
        so at most once per interval, except after it has started and for a read without `fresh=false`.
        By default, the view is maintained incrementally.
      anyOf: [{ $ref: "#/components/schemas/Duration" }, { type: "null" }]
    ViewStage:
      type: object
      required: [sql, rows]
      properties:
        sql: { description: The statement that the server derived. Its text can change between releases., type: string }
        rows: { description: The number of result rows and input rows that the stage stores., type: integer, format: int64 }
    QuerySettings:
      type: object
      required: [sql, into]
      additionalProperties: false
      properties:
        sql: { description: One `SELECT` statement. The table that is not listed in `join` is the source., type: string }
        into: { $ref: "#/components/schemas/QueryOutput" }
        key: { $ref: "#/components/schemas/QueryKey" }
        window: { $ref: "#/components/schemas/QueryWindow" }
        time: { $ref: "#/components/schemas/QueryTime" }
        lateness: { $ref: "#/components/schemas/QueryLateness" }
        idle: { $ref: "#/components/schemas/QueryIdle" }
        start: { $ref: "#/components/schemas/QueryStart" }
        join: { $ref: "#/components/schemas/QueryJoins" }
        dead_letter: { $ref: "#/components/schemas/DeadLetter" }
        tables: { $ref: "#/components/schemas/QueryTables" }
    QueryPatch:
      description: An absent field is unchanged. Null restores the default, except that it turns `idle` off, and that a query with `time` needs `lateness`.
      type: object
      additionalProperties: false
      properties:
        lateness: { anyOf: [{ $ref: "#/components/schemas/QueryLateness" }, { type: "null" }] }
        idle: { $ref: "#/components/schemas/QueryIdle" }
        dead_letter: { $ref: "#/components/schemas/DeadLetter" }
    ViewSettings:
      type: object
      required: [sql]
      additionalProperties: false
      properties:
        sql: { description: "One `SELECT` statement. If it cannot be maintained incrementally, it needs `refresh`.", type: string }
        keep: { $ref: "#/components/schemas/ViewKeep" }
        refresh: { $ref: "#/components/schemas/ViewRefresh" }
        start: { $ref: "#/components/schemas/QueryStart" }
        join: { $ref: "#/components/schemas/QueryJoins" }
        dead_letter: { $ref: "#/components/schemas/DeadLetter" }
        tables: { $ref: "#/components/schemas/QueryTables" }
        per: { $ref: "#/components/schemas/ViewPer" }
    ViewPatch:
      description: An absent field is unchanged. Any other replaces the old value as a whole, and null restores the default.
      type: object
      additionalProperties: false
      properties:
        sql: { description: The new statement., type: string }
        start: { anyOf: [{ $ref: "#/components/schemas/QueryStart" }, { type: "null" }] }
        join: { anyOf: [{ $ref: "#/components/schemas/QueryJoins" }, { type: "null" }] }
        tables: { $ref: "#/components/schemas/QueryTables" }
        per: { $ref: "#/components/schemas/ViewPer" }
        keep: { $ref: "#/components/schemas/ViewKeep" }
        refresh: { $ref: "#/components/schemas/ViewRefresh" }
        dead_letter: { $ref: "#/components/schemas/DeadLetter" }
    ViewReplacement:
      description: The settings that the view switches to when their state has caught up. Present only during a rebuild.
      type: object
      required: [sql]
      properties:
        sql: { type: string }
        tables: { description: The inputs that are read as tables., type: array, items: { type: string } }
        per: { description: The columns that separate top lists., type: array, items: { type: string } }
        keep: { $ref: "#/components/schemas/ViewKeep" }
        refresh: { $ref: "#/components/schemas/ViewRefresh" }
        start: { $ref: "#/components/schemas/QueryStart" }
        join: { $ref: "#/components/schemas/QueryJoinsResponse" }
        dead_letter: { $ref: "#/components/schemas/DeadLetterResponse" }
    ContinuousQuery:
      description: |
        The settings and status of a query or view. In a list, `state` is `unknown` and the rest of the status is absent
        if the node that runs it did not respond.
      type: object
      required: [name, incarnation, sql, inputs, desired_state, state, created_at]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        incarnation: { $ref: "#/components/schemas/UInt64" }
        sql: { type: string }
        into: { $ref: "#/components/schemas/QueryOutput" }
        key: { $ref: "#/components/schemas/QueryKey" }
        window: { $ref: "#/components/schemas/QueryWindowResponse" }
        time: { $ref: "#/components/schemas/QueryTime" }
        lateness: { $ref: "#/components/schemas/QueryLateness" }
        idle: { $ref: "#/components/schemas/QueryIdle" }
        keep: { $ref: "#/components/schemas/ViewKeep" }
        refresh: { $ref: "#/components/schemas/ViewRefresh" }
        start: { $ref: "#/components/schemas/QueryStart" }
        join: { $ref: "#/components/schemas/QueryJoinsResponse" }
        dead_letter: { $ref: "#/components/schemas/DeadLetterResponse" }
        rejected_stream:
          description: |
            The dead-letter stream that the server creates at the first rejected record of a query with a window or interval
            join and no `dead_letter`. Its name is `rejected.QUERY`, after any dotted prefix that all inputs share. It has no
            retention limit, and remains when the query is deleted. This field is not a setting.
          $ref: "#/components/schemas/StreamName"
        tables: { description: The inputs that are read as tables., type: array, items: { type: string } }
        per: { description: The columns that separate top lists., type: array, items: { type: string } }
        replacement: { $ref: "#/components/schemas/ViewReplacement" }
        incremental: { description: "Whether each record updates the rows, which is false with `refresh`. Absent for a query.", type: boolean }
        stages:
          description: |
            The statements through which a view is maintained, in the order in which they run. Absent if the view's own
            statement is maintained as it stands, and until the view's state has been opened.
          type: array
          items: { $ref: "#/components/schemas/ViewStage" }
        inputs:
          description: The streams and views that the statement reads.
          type: array
          items: { $ref: "#/components/schemas/StreamName" }
        desired_state: { enum: [running, paused] }
        state:
          description: |
            - `starting`: The state is being loaded or rebuilt.
            - `running`: Records are processed as they arrive.
            - `backoff`: A temporary error such as a full disk occurred, and the server will retry.
            - `paused`: Nothing is processed until `:resume`.
            - `failed`: Processing stopped for the reason in `last_error`, and continues after `:resume`. If the reason
              is a quota, processing continues automatically once there is room.
          anyOf: [{ enum: [starting, running, backoff, paused, failed, unknown] }, { type: string }]
        node: { description: The node that runs it., type: string }
        lag:
          description: The number of input records that have not been processed. Null while it is unknown.
          oneOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        watermark:
          description: The event time before which windows and intervals have closed. Null if there is none.
          oneOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        state_bytes: { description: The size of the state on disk., $ref: "#/components/schemas/UInt64" }
        state_rows: { description: "The rows of a view, or the records and partial aggregates that a query holds.", $ref: "#/components/schemas/UInt64" }
        records_in: { description: "The number of input records processed, including rejected ones.", $ref: "#/components/schemas/UInt64" }
        records_out: { description: "The number of output records, or of changes to a view.", $ref: "#/components/schemas/UInt64" }
        records_rejected:
          description: The number of input records that were late, had an invalid time or raised an error. They are sent to `dead_letter` or `rejected_stream`.
          $ref: "#/components/schemas/UInt64"
        records_late: { description: The number of rejected records that missed some or all of their windows or intervals., $ref: "#/components/schemas/UInt64" }
        last_error:
          type: [object, "null"]
          required: [message, at]
          properties:
            message: { description: Replaced by a generic sentence if it could quote records that the token may not read., type: string }
            at: { $ref: "#/components/schemas/Time" }
        warnings:
          description: Likely mistakes, such as a field that occurs in no record. Absent unless the token may read every input.
          type: array
          items: { type: string }
        created_by: { $ref: "#/components/schemas/CreatedBy" }
        created_at: { $ref: "#/components/schemas/Time" }
    ViewRow:
      type: object
      required: [key, value]
      properties:
        key: { type: string }
        value: { description: One field for each result column., type: object }
      examples:
        - { key: u1, value: { user: u1, n: 2, spent: 15.5 } }
    StaleViewState:
      description: The state of a view that is not running, so its rows may be stale. Absent for a running view.
      anyOf: [{ enum: [paused, failed, backoff] }, { type: string }]
    RowEvent:
      description: One server-sent event of a view's rows. `data` is JSON text.
      type: object
      required: [event, data]
      properties:
        event: { anyOf: [{ enum: [open, snapshot, record, message, ready, status, warning, checkpoint, problem, end] }, { type: string }] }
        data: { type: string }
        id: { description: The value from which to resume after this event., type: string }
        retry: { description: The number of milliseconds that the client should wait before reconnecting., type: integer }
    Scope:
      type: string
      pattern: "^((streams:(read|append|create|manage|erase)|subscriptions:(consume|manage)|webhooks:operate|queries:manage):([A-Za-z0-9][A-Za-z0-9._~-]{0,254}[*]?|[*])|streams:(read|manage):(_audit|_webhook_events)|connectors:admin|cluster:admin|metrics:read|sql:run|admin)$"
      examples: ["streams:read:orders.*", "subscriptions:consume:mailer", admin]
    Scopes:
      type: array
      minItems: 1
      maxItems: 64
      items: { $ref: "#/components/schemas/Scope" }
    InboxSchemeResponse:
      description: A value of `InboxScheme`, or one that a later release adds.
      anyOf: [{ $ref: "#/components/schemas/InboxScheme" }, { type: string }]
    InboxScheme:
      description: How the sender is verified.
      type: string
      enum:
        [standard_webhooks, svix, github, stripe, slack, shopify, gitlab, hmac, url, custom, twilio, zoom, meta,
         microsoft_graph, discord, sendgrid, mailgun, paddle, square, hubspot, pagerduty, linear, telegram, segment]
    InboxSecret:
      description: The shared secret or the sender's public key. The server can generate a secret that the provider does not issue.
      type: string
      minLength: 1
      maxLength: 1024
    InboxSource:
      description: One of a request header, a query parameter and a JSON pointer into the body.
      type: object
      additionalProperties: false
      properties: &inboxSource
        header: { type: string }
        pointer: { type: string }
        parameter: { type: string }
        content: { description: "In `delivery_id`, whether a duplicate must also have the same content.", type: boolean }
        ignore: { description: The top-level members that `content` does not compare., type: array, items: { type: string } }
    InboxSourceResponse:
      description: The response form of `InboxSource`.
      type: object
      properties: *inboxSource
    InboxHMAC:
      description: The signature format of the scheme `hmac`.
      type: object
      required: [header]
      additionalProperties: false
      properties: &inboxHMAC
        header: { description: The header that contains the signature., type: string }
        algorithm: { description: The default is `sha256`., type: string, enum: [sha1, sha256, sha512] }
        encoding: { description: The default is `hex`., type: string, enum: [hex, base64] }
        prefix: { description: The text before the signature., type: string }
        secret_encoding: { description: The default is `text`., type: string, enum: [text, hex, base64] }
        timestamp_header: { description: The header that contains the signed timestamp., type: string }
        signed_content:
          description: What is signed if there is a timestamp. The default is `{timestamp}.{body}`.
          type: string
    InboxHMACResponse:
      description: The response form of `InboxHMAC`.
      type: object
      required: [header]
      properties: *inboxHMAC
    InboxSelector:
      description: Selects a value with one of `header`, `parameter` and `pointer`.
      type: object
      additionalProperties: false
      properties:
        header: { type: string }
        parameter: { type: string }
        pointer: { type: string }
        prefix: { description: "In `timestamp`, selects the item with this prefix.", type: string }
        equals: { description: "In `when`, the required text.", type: string }
        contains: { description: "In `when`, a required part of the text.", type: string }
        present: { description: "In `when`, whether the value must exist. The default is true.", type: boolean }
    InboxSignature:
      description: A signature format of the scheme `custom`.
      type: object
      additionalProperties: false
      required: [from]
      properties:
        from:
          description: Where the signature or token is.
          anyOf:
            - { $ref: "#/components/schemas/InboxSelector" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSelector" } }
        when:
          description: The conditions that select this format. The last format has none.
          anyOf:
            - { $ref: "#/components/schemas/InboxSelector" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSelector" } }
        algorithm:
          description: One of `hmac_sha256` (the default), `hmac_sha1`, `hmac_sha512`, `ed25519`, `ecdsa`, `rsa_sha256` and `token`.
          type: string
        encoding: { description: Either `hex` (the default) or `base64`., type: string }
        secret_encoding: { description: "One of `text` (the default), `hex`, `base64` and `whsec`.", type: string }
        prefix: { description: The text before each signature., type: string }
        separators: { description: The characters between several items in one value., type: string }
        signed_content:
          description: Text with `{body}`, `{timestamp}`, `{url}`, `{form}`, `{header:NAME}`, `{parameter:NAME}` or `{pointer:/PATH}`.
          type: string
        url_form: { description: "One of `exact` (the default), `optional_port` and `decoded`.", type: string }
        equal_headers: { description: Headers that must not differ., type: array, items: { type: string } }
        timestamp:
          description: The signed timestamp.
          $ref: "#/components/schemas/InboxSelector"
        body_hash:
          description: The signed SHA-256 hash of the body.
          $ref: "#/components/schemas/InboxSelector"
        nonce:
          description: A signed value that is valid for only one body.
          $ref: "#/components/schemas/InboxSelector"
    InboxRule:
      description: The response to matching requests. Only challenges have `method`, `signed` and `token`.
      type: object
      additionalProperties: false
      properties:
        when:
          description: The conditions, which must all hold.
          anyOf:
            - { $ref: "#/components/schemas/InboxSelector" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSelector" } }
        status: { type: integer, minimum: 200, maximum: 204 }
        text: { description: "A plain text body, with placeholders such as `{parameter:NAME}`.", type: string }
        json: { description: A JSON body. A string in it can be a placeholder. }
        xml: { description: A fixed XML body., type: string }
        method: { description: Either `POST` (the default) or `GET`., type: string }
        signed: { description: Whether the challenge is signed. The default is true without `token`., type: boolean }
        token:
          description: Where the challenge must have the inbox's `verify_token`.
          $ref: "#/components/schemas/InboxSelector"
    InboxLimits:
      type: object
      additionalProperties: false
      properties: &inboxLimits
        body_bytes: { description: "The maximum body size. The default is the server's `body-bytes-max`, or 1 MiB if the secret is in the body.", type: string }
        requests_per_second: { description: The maximum rate of verified requests on each node., type: integer, minimum: 1 }
    InboxLimitsResponse:
      description: The response form of `InboxLimits`.
      type: object
      properties: *inboxLimits
    InboxSettings:
      type: object
      required: [stream, scheme]
      additionalProperties: false
      properties:
        stream: { $ref: "#/components/schemas/Name" }
        scheme: { $ref: "#/components/schemas/InboxScheme" }
        secret: { $ref: "#/components/schemas/InboxSecret" }
        hmac: { $ref: "#/components/schemas/InboxHMAC" }
        signature:
          description: The signature formats of the scheme `custom`.
          anyOf:
            - { $ref: "#/components/schemas/InboxSignature" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSignature" } }
        challenges:
          description: The requests that test the URL and are not stored.
          anyOf:
            - { $ref: "#/components/schemas/InboxRule" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxRule" } }
        responses:
          description: The responses to stored events.
          anyOf:
            - { $ref: "#/components/schemas/InboxRule" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxRule" } }
        public_url: { description: "The URL that the sender signs, without its query.", type: string }
        split:
          description: A JSON pointer to an array whose elements become records, or false. The default depends on the scheme.
          type: [string, boolean]
        omit: { description: Top-level members that the scheme `custom` does not store., type: array, items: { type: string } }
        verify_token: { description: The token that a challenge must present. The server can generate it., type: string }
        tolerance:
          description: How far a signed timestamp may differ from the server's clock, from 1s to 3d. The default is 5m.
          $ref: "#/components/schemas/Duration"
        delivery_id:
          description: Where the ID that deduplicates retries is. The default depends on the scheme.
          anyOf:
            - { $ref: "#/components/schemas/InboxSource" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSource" } }
        event_type:
          description: Where the event type is. The default depends on the scheme.
          anyOf:
            - { $ref: "#/components/schemas/InboxSource" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSource" } }
        headers:
          description: The request headers to store as record headers.
          type: array
          maxItems: 32
          items: { type: string }
        key_pointer: { description: A JSON pointer to the record key. An event without that value has no key., type: string }
        raw: { description: Store the exact bytes and the signature headers instead of JSON., type: boolean }
        limits: { $ref: "#/components/schemas/InboxLimits" }
    InboxPatch:
      description: The fields have the same meaning as in `InboxSettings`. Null restores the default.
      type: object
      additionalProperties: false
      properties:
        hmac: { type: object }
        # With `type: [object, array]`, openapi-generator would fail to generate a Python client.
        signature: { if: { type: object }, else: { type: array, items: { type: object } } }
        challenges: { type: [array, "null"], items: { type: object } }
        responses: { type: [array, "null"], items: { type: object } }
        public_url: { type: [string, "null"] }
        verify_token: { type: [string, "null"] }
        omit: { type: [array, "null"], items: { type: string } }
        tolerance: { type: [string, "null"] }
        event_type: { if: { type: [object, "null"] }, else: { type: array, items: { type: object } } }
        headers: { type: [array, "null"], items: { type: string } }
        raw: { type: [boolean, "null"] }
        limits: { type: [object, "null"] }
    Inbox:
      description: Optional settings are present only if they were set.
      type: object
      required: [name, stream, path, scheme, secrets, created_by, created_at]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        stream: { $ref: "#/components/schemas/Name" }
        path:
          description: The path for the sender. For the scheme `url`, it includes the secret only when `secret` is present.
          type: string
        scheme: { $ref: "#/components/schemas/InboxSchemeResponse" }
        hmac: { $ref: "#/components/schemas/InboxHMACResponse" }
        signature:
          description: The signature formats of the scheme `custom`, in the form of `InboxSignature`.
          if: { type: object }
          else: { type: array, items: { type: object } }
        challenges:
          description: The requests that test the URL and are not stored, in the form of `InboxRule`.
          if: { type: object }
          else: { type: array, items: { type: object } }
        responses:
          description: The responses to stored events, in the form of `InboxRule`.
          if: { type: object }
          else: { type: array, items: { type: object } }
        public_url: { description: "The URL that the sender signs, without its query.", type: string }
        split:
          description: A JSON pointer to an array whose elements become records, or false. The default depends on the scheme.
          type: [string, boolean]
        omit: { description: Top-level members that the scheme `custom` does not store., type: array, items: { type: string } }
        verify_token: { description: A token that the server has just generated. It is never shown again., type: string }
        tolerance:
          description: How far a signed timestamp may differ from the server's clock, from 1s to 3d. The default is 5m.
          $ref: "#/components/schemas/Duration"
        delivery_id:
          description: Where the ID that deduplicates retries is. The default depends on the scheme.
          anyOf:
            - { $ref: "#/components/schemas/InboxSourceResponse" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSourceResponse" } }
        event_type:
          description: Where the event type is. The default depends on the scheme.
          anyOf:
            - { $ref: "#/components/schemas/InboxSourceResponse" }
            - { type: array, maxItems: 8, items: { $ref: "#/components/schemas/InboxSourceResponse" } }
        headers:
          description: The request headers to store as record headers.
          type: array
          maxItems: 32
          items: { type: string }
        key_pointer: { description: A JSON pointer to the record key. An event without that value has no key., type: string }
        raw: { description: Store the exact bytes and the signature headers instead of JSON., type: boolean }
        limits: { $ref: "#/components/schemas/InboxLimitsResponse" }
        secrets:
          description: The timestamps of the secrets that are currently valid, newest first.
          type: array
          items:
            type: object
            required: [created_at, expires_at]
            properties:
              created_at: { $ref: "#/components/schemas/Time" }
              expires_at: { type: [string, "null"] }
        secret: { description: A secret that the server has just generated. It is never shown again., type: string }
        created_by: { description: The name of the token that created the inbox., type: [string, "null"] }
        created_at: { $ref: "#/components/schemas/Time" }
    StreamRejection:
      description: Rejected appends with the same code, token and user agent. The other fields describe the latest one.
      type: object
      required: [time, first_time, count, status, code, detail, token, user_agent, address, request_id]
      properties:
        time: { $ref: "#/components/schemas/Time" }
        first_time: { $ref: "#/components/schemas/Time" }
        count: { description: The number of rejected requests since `first_time`., type: integer, minimum: 1 }
        status: { description: The HTTP status of the response., type: integer }
        code: { description: The error code of the response., type: string }
        detail:
          description: |
            Up to 500 bytes of the error message. Replaced by a generic sentence if it could quote records that the token
            may not read.
          type: string
        token: { description: The name of the sender's token. Null without authentication., type: [string, "null"] }
        user_agent: { description: Up to 200 bytes of the `User-Agent` header., type: [string, "null"] }
        address:
          description: The IP address that connected to the server. Null for a token that can only append.
          type: [string, "null"]
        request_id: { type: string }
    InboxRejection:
      type: object
      required: [time, reason, status, detail, address, request_id]
      properties:
        time: { $ref: "#/components/schemas/Time" }
        reason:
          type: string
          anyOf:
            - enum:
                [missing_signature, invalid_signature, invalid_timestamp, too_large, rate_limited, invalid_body,
                 quota_full, deduplication_full, stream_not_found, unavailable]
            - { type: string }
        status: { description: The HTTP status of the response., type: integer }
        detail: { type: string }
        address: { description: The IP address that connected to the server., type: [string, "null"] }
        request_id: { type: string }
    TokenSettings:
      type: object
      required: [scopes]
      additionalProperties: false
      properties:
        scopes: { $ref: "#/components/schemas/Scopes" }
        expires_at: &tokenEnd
          description: The time at which the credential expires. If null or omitted, it never expires.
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
      properties:
        id: { $ref: "#/components/schemas/Name" }
        scopes: { $ref: "#/components/schemas/Scopes" }
        expires_at: *tokenEnd
        labels: { type: object, additionalProperties: { type: string } }
        limits:
          description: Present only if the token has limits.
          $ref: "#/components/schemas/TokenLimitsResponse"
        created_at: { $ref: "#/components/schemas/Time" }
        secrets:
          description: The timestamps of the secrets that are currently valid, newest first.
          type: array
          items:
            type: object
            required: [created_at, expires_at]
            properties:
              created_at: { $ref: "#/components/schemas/Time" }
              expires_at: *tokenEnd
        resources:
          description: The first 100 resources that the token created. Absent if there are none, and in lists of tokens.
          type: array
          items: { $ref: "#/components/schemas/TokenResource" }
        more_resources: { description: Present and true if the token created more resources than `resources` lists., type: boolean }
        secret:
          description: |
            The secret to send as the bearer token. It is returned only when the token is created or rotated, because
            the server stores only its hash.
          type: string
          pattern: "^mr_[0-9a-z]{47}$"
    CreatedBy:
      description: |
        The name of the token that created the resource, or `jwt:SUBJECT` for a JWT. Absent if authentication was off, or
        if a release that did not record the token created the resource.
      type: string
    RevokedToken:
      description: The name of the token whose revocation paused this webhook or destination. Absent once it is resumed.
      type: string
    TokenResource:
      description: A resource that a token created or configured.
      type: object
      required: [type, name]
      properties:
        type:
          anyOf: [{ enum: [query, view, connector, inbox, subscription, stream] }, { type: string }]
        name: { type: string }
      examples:
        - { type: view, name: spend }
    StreamResource:
      description: A resource that reads or writes a stream. A view writes its own stream.
      type: object
      required: [type, name, access]
      properties:
        type:
          anyOf: [{ enum: [query, view, connector, inbox, subscription] }, { type: string }]
        name: { type: string }
        access: { type: array, items: { enum: [read, write] } }
        created_by: { $ref: "#/components/schemas/CreatedBy" }
      examples:
        - { type: subscription, name: billing, access: [read], created_by: shop }
    Stream:
      type: object
      required: [name, incarnation, shards, retention, labels, created_at]
      properties:
        name: { $ref: "#/components/schemas/StreamName" }
        incarnation:
          description: Distinguishes this stream from any earlier or later stream with the same name.
          $ref: "#/components/schemas/UInt64"
        shards: { type: integer, minimum: 1, maximum: 1024 }
        retention:
          allOf: [ { $ref: "#/components/schemas/RetentionResponse" } ]
          required: [age, bytes]
        default_retention:
          description: |
            Present and true while a table, a view or `_webhook_events` has its default `retention.age`. That age never
            deletes a record that a subscription, destination, query or view has not processed, or that has failed and is
            neither replayed nor dismissed. Setting `retention.age` ends this protection. This field is not a setting.
          type: boolean
        captured_by:
          description: |
            Present if an included database source is the only writer of this table. Appends then get 403, because the
            table would differ from the database's. This field is not a setting.
          $ref: "#/components/schemas/Name"
        labels:
          type: object
          additionalProperties: { type: string }
        limits:
          description: Present only if the stream has limits.
          $ref: "#/components/schemas/StreamLimitsResponse"
        created_at: { $ref: "#/components/schemas/Time" }
        stats: { $ref: "#/components/schemas/StreamStats" }
        erasure_revision:
          description: |
            Changes whenever an erasure hides records, so that a client can discard the records that it has kept.
            Present when one stream is requested with `stats=true`, and a key has been erased from it.
          $ref: "#/components/schemas/UInt64"
        tier:
          description: Absent if the stream was never tiered, and null if tiering was turned off.
          anyOf:
            - { $ref: "#/components/schemas/TierResponse" }
            - { type: "null" }
        table: { description: Present and true if the stream is a table., type: boolean }
        columns:
          description: Present only if a user has declared columns. The stream's `/table` also shows those of a source or view.
          type: object
          additionalProperties: { $ref: "#/components/schemas/ColumnResponse" }
        content_type: { description: Present only if the stream has a fixed content type., type: string }
        expires_at: { description: Present only if the stream expires at a time., $ref: "#/components/schemas/Time" }
        close_after: { description: Present only if the stream closes when its writer is silent., $ref: "#/components/schemas/Duration" }
        idle_ttl: { description: Present only if the stream expires when it is idle., $ref: "#/components/schemas/Duration" }
        closed: { description: "Present and true if all shards are closed. In a cluster, a list of streams may not show it yet.", type: boolean }
      examples:
        - { name: orders, incarnation: "12", shards: 4, retention: { age: 7d, bytes: null },
            labels: { team: a }, created_at: "2026-01-01T00:00:00.000Z" }
    StreamStats:
      description: Present with `stats=true`.
      type: object
      required: [records, bytes, last_record_at, records_per_second, bytes_per_second, history, complete]
      properties:
        records: { description: "The number of retained records, including erased ones.", $ref: "#/components/schemas/UInt64" }
        bytes: { description: The stored size of the retained records., $ref: "#/components/schemas/UInt64" }
        last_record_at:
          description: The timestamp of the newest record. Null if the stream is empty.
          anyOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        records_per_second: { description: The append rate over the last 10 to 20 seconds., type: number, minimum: 0 }
        bytes_per_second: { type: number, minimum: 0 }
        history:
          description: |
            Records appended per second in each of the last 30 intervals of 10 seconds, oldest first. The list is shorter
            if a node that owns a shard started less than five minutes ago.
          type: array
          maxItems: 30
          items: { type: number, minimum: 0 }
        complete:
          description: |
            False if the values of some shards are missing, because their node did not respond or has not opened them
            yet. The numbers are then lower bounds.
          type: boolean
    SubscriptionStats:
      type: object
      required: [backlog, in_flight, consumers, blocked_by, dead_letters, dropped, missed]
      properties:
        backlog: { $ref: "#/components/schemas/Backlog" }
        in_flight: { type: integer, minimum: 0 }
        consumers: { type: integer, minimum: 0 }
        blocked_by:
          description: The `reason` in the subscription's `status.blocked_by`, or null.
          anyOf: [{ enum: [window, dead_letter, journal, log, filter] }, { type: string }, { type: "null" }]
        dead_letters: { description: Counted since the subscription was created., $ref: "#/components/schemas/UInt64" }
        dropped: { $ref: "#/components/schemas/UInt64" }
        missed: { $ref: "#/components/schemas/UInt64" }
        webhook: { $ref: "#/components/schemas/WebhookStatus" }
    MissingNodes:
      description: |
        The nodes whose data is missing from this response. If the list is not empty, the response is partial. Lists of
        streams and subscriptions have this field only together with statistics.
      type: array
      items:
        type: object
        required: [node, reason]
        properties:
          node: { description: The name of the node. Null unless the token has `metrics:read` or `cluster:admin`., type: [string, "null"] }
          reason:
            description: |
              - `unreachable`: The node is down or did not respond in time.
              - `not_ready`: The node has no quorum, or is still loading the data.
            anyOf: [{ enum: [unreachable, not_ready] }, { type: string }]
    HistoryPoint:
      type: object
      required:
        [time, appended_records_per_second, appended_bytes_per_second, read_records_per_second, read_bytes_per_second,
         stored_bytes, free_bytes, complete]
      properties:
        time: { description: The end of the interval., $ref: "#/components/schemas/Time" }
        appended_records_per_second: { type: number, minimum: 0 }
        appended_bytes_per_second: { type: number, minimum: 0 }
        read_records_per_second: { description: Records sent to readers and delivered by subscriptions., type: number, minimum: 0 }
        read_bytes_per_second: { type: number, minimum: 0 }
        stored_bytes: { description: "The size of the retained records of all streams, without replicas.", $ref: "#/components/schemas/UInt64" }
        free_bytes:
          description: The free disk space, or in a cluster the space below the closest NATS limit. Null if unknown.
          anyOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        complete:
          description: |
            False if a node has no sample for this interval, or had not opened all of its shards. The numbers are then
            lower bounds.
          type: boolean
    HealthProblem:
      type: object
      required: [kind, severity, resource, since, message, next_step]
      properties:
        kind:
          description: |
            A stable identifier. Later versions may add kinds. By type of resource, they are:

            - `subscription`: `webhook_failing`, `subscription_disabled`, `subscription_stream_deleted`,
              `subscription_blocked`, `subscription_stuck`, `lag_growing`, `dead_letters`, `records_dropped`,
              `records_missed`, `filter_matches_nothing` and `token_revoked`. Failed and missed records stay listed until they are
              replayed or dismissed.
            - `query` and `view`: `query_failed`, `query_retrying`, `query_lagging`, `query_input_paused`,
              `records_missed` (an erasure can have removed later records of its keys),
              `query_column_changed` and `query_rejecting` (one record was rejected; listed until it is dismissed. With a
              dead-letter stream and no window or interval join, it takes 10% and at least 5 of the last 1,000 records, and
              is listed for 24 hours).
            - `inbox`: `inbox_rejecting` (5 consecutive requests were rejected, which ends with the next accepted event; or one
              correctly signed event was rejected, which ends after a day or when the node accepts the same body) and
              `inbox_stream_unusable` (its stream is deleted, expired, closed or a view).
            - `connector`: `connector_failed`, `connector_retrying`, `connector_blocked`, `connector_lagging`,
              `filter_matches_nothing`, `token_revoked`,
              `copy_differs`, `records_missed` and `records_dropped`. The last three stay listed until `:reset` or `:dismiss`.
            - `node`: `disk_full`, `disk_filling`, `data_corrupt`, `checkpoints_failing`, `storage_warning`,
              `clock_step`, `jwt_keys_stale`, `node_not_ready`, `node_down`, `node_unreachable`, `pool_missing`,
              `pools_full`, `pools_degraded`, `nats_version_unsafe`, `bucket_unavailable`, `bucket_fenced`,
              `takeover_failed`, `uploads_unrecovered`, `retention_suspended`, `tier_snapshot_failing` and
              `upgrade_unfinished`.
            - `stream`: `stream_full` (its storage quota rejects appends), `stream_rejecting` (5 appends were rejected within
              an hour; the stream may not exist), `tier_failing`, `erasure_stuck` and `erasure_incomplete` (copies of erased keys
              remain; listed until they are erased or dismissed). A table can also have
              `table_incomplete`, `records_missed`, `query_retrying`, `query_lagging` and `query_rejecting`.
            - `token`: `token_at_quota` (its limits rejected 5 requests within an hour).
            - `nats_server`: `nats_server_down` and `nats_server_catching_up`.

            `shard_unreadable` belongs to the stream, subscription, query, view or connector whose shard or journal cannot
            be opened or read. A monitoring token without a scope for that resource sees it as a problem of the node.
          type: string
          pattern: "^[a-z_]+$"
        severity: { enum: [critical, warning] }
        resource:
          type: object
          required: [type, name]
          properties:
            type: { anyOf: [{ enum: [subscription, query, view, connector, inbox, node, nats_server, stream, token] }, { type: string }] }
            name: { type: string }
        since: { description: "When the problem began, or else when the server first noticed it.", $ref: "#/components/schemas/Time" }
        message: { description: What is wrong. Replaced by a generic sentence if it could quote records that the token may not read., type: string }
        next_step: { description: What to do about it., type: string }
        action:
          description: |
            The next step as API requests, if there are any. A problem that ends automatically once disk space or quota
            is freed has no action.
          type: object
          required: [name, destructive, requests]
          properties:
            name:
              anyOf: [{ enum: [resume, retry, skip, reset, restart, delete, create_stream, dismiss, cancel_rebuild] }, { type: string }]
            destructive: { description: True if the action discards data or state., type: boolean }
            requests:
              description: The requests to send, in order.
              type: array
              items:
                type: object
                required: [method, path]
                properties:
                  method: { type: string, examples: [POST] }
                  path: { type: string, examples: ["/v1/views/spend:reset?force=true"] }
                  body: { description: "The JSON body of the request, if it has one.", type: object }
      examples:
        - { kind: webhook_failing, severity: warning, resource: { type: subscription, name: billing },
            since: "2026-01-01T00:00:00.000Z", message: The last 5 requests to the webhook endpoint failed.,
            next_step: Inspect the responses of the endpoint. }
    Shard:
      type: object
      required: [shard, key_range, earliest, tail, bytes, owner, epoch]
      properties:
        shard: { type: integer, minimum: 0 }
        key_range:
          description: The lowest and highest key hash that map to this shard, in hexadecimal.
          type: array
          minItems: 2
          maxItems: 2
          items: { type: string, pattern: "^[0-9a-f]{16}$" }
        earliest:
          description: The offset of the oldest retained record.
          $ref: "#/components/schemas/Offset"
        tail:
          description: The offset that the next appended record will get.
          $ref: "#/components/schemas/Offset"
        bytes:
          description: The stored size of the records in the shard.
          $ref: "#/components/schemas/UInt64"
        owner:
          description: The node that writes to the shard, or null if the shard currently has no owner.
          type: [string, "null"]
        epoch:
          description: The ownership epoch, which increases when a new owner takes over the shard.
          $ref: "#/components/schemas/UInt64"
        closed: { description: "Present and true if the shard is closed, so that its tail is final.", type: boolean }
      examples:
        - { shard: 0, key_range: ["0000000000000000", "3fffffffffffffff"], earliest: "120",
            tail: "1044", bytes: "52311", owner: n1, epoch: "7" }
    Trimmed:
      type: object
      required: [shard, earliest]
      properties:
        shard: { type: integer, minimum: 0 }
        earliest: { $ref: "#/components/schemas/Offset" }
        deleted:
          description: In a dry run, the number of records that would be deleted.
          $ref: "#/components/schemas/UInt64"
        remaining:
          description: In a dry run, the number of records that would remain.
          $ref: "#/components/schemas/UInt64"
    DeadLetter:
      description: |
        The dead-letter stream, which receives records that could not be delivered. If null (the default), those records
        are discarded, except by a query with a window or interval join, which has a `rejected_stream`.
      anyOf:
        - type: object
          required: [stream]
          additionalProperties: false
          properties:
            stream: { $ref: "#/components/schemas/Name" }
        - { type: "null" }
    DeadLetterResponse:
      description: The response form of `DeadLetter`.
      anyOf:
        - type: object
          required: [stream]
          properties:
            stream: { $ref: "#/components/schemas/Name" }
        - { type: "null" }
    Secret:
      description: |
        A signing secret in the Standard Webhooks format, which is `whsec_` followed by 24 to 64 bytes in base64.
      type: string
      pattern: "^whsec_[A-Za-z0-9+/]+={0,2}$"
      minLength: 38
      maxLength: 94
    HiddenSecret:
      description: A placeholder for the existing secret.
      # With `const`, openapi-python-client would fail to parse the other alternative, a real secret.
      type: string
      pattern: "^[*]{4}$"
    SubscriptionSettings:
      type: object
      additionalProperties: false
      properties:
        stream: &sub_stream
          description: The stream to read from. It must exist.
          $ref: "#/components/schemas/StreamName"
        start: &sub_start
          description: |
            The position at which delivery starts. With `rows`, the current rows of a table or view come first, and then
            their changes. The subscription then reads the view `NAME.rows`, which is created and deleted with it. That
            requires the scopes `queries:manage`, `streams:append` and `streams:read` for this name.
          anyOf: &start
            - { enum: [earliest, tail, rows] }
            - { $ref: "#/components/schemas/AtTime" }
          x-default: earliest
        ordering: &sub_ordering
          description: |
            The ordering guarantee.

            - `key`: A record is delivered only after all earlier records with the same key are settled. Records without
              a key are not ordered.
            - `shard`: A record is delivered only after all earlier records in the same shard are settled.
            - `none`: Records are delivered without waiting for earlier ones.
          enum: [key, shard, none]
          x-default: key
        ack_deadline: &sub_ack_deadline
          description: |
            How long a consumer has to settle a message before it is redelivered (the visibility timeout), from 100ms to
            12h. Webhooks do not use `ack_deadline`, `max_deliveries` or `backoff`. They use `delivery.timeout` and
            `delivery.retry` instead.
          allOf: [ { $ref: "#/components/schemas/Duration" } ]
          x-default: 30s
        max_in_flight: &sub_max_in_flight
          description: The maximum number of delivered but unsettled records across all consumers.
          type: integer
          minimum: 1
          maximum: 1000000
          x-default: 1000
        max_deliveries: &sub_max_deliveries
          description: |
            The number of failed deliveries after which a record is dead-lettered. If a consumer holds several records
            and settles none of them, the server cannot tell which one caused the failure. It redelivers them without
            counting a failure. If that happens a second time, it redelivers them one at a time to isolate the poison
            message.
          type: integer
          minimum: 1
          maximum: 1000
          x-default: 16
        backoff: &sub_backoff
          description: |
            The redelivery delays after the first failure, the second failure, and so on. The last delay also applies to
            all later failures. Each delay is at most 7d. An empty list means immediate redelivery.
          type: array
          maxItems: 32
          items: { $ref: "#/components/schemas/DurationOrZero" }
          x-default: [1s, 5s, 30s]
        delay: { $ref: "#/components/schemas/SubscriptionDelay" }
        delete_with_stream: { description: Whether the subscription is deleted when its stream expires or is deleted., type: boolean }
        where: &sub_where
          description: |
            A SQL condition of up to 4 KiB. Records that do not match are settled without a delivery. A record for which
            the filter raises an error is dead-lettered. A change applies to all later deliveries, including
            redeliveries, and null removes the condition.
          type: [string, "null"]
          examples: [total > 100]
        select: &sub_select
          description: |
            SQL expressions of up to 4 KiB, whose results replace each delivered value with a JSON object. The key,
            headers and offset are unchanged. Null removes the projection.
          type: [string, "null"]
          examples: ["id, total"]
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
        delay: { $ref: "#/components/schemas/SubscriptionDelay" }
        delete_with_stream: { description: Whether the subscription is deleted when its stream expires or is deleted., type: boolean }
        where: *sub_where
        select: *sub_select
        dead_letter: *sub_dead_letter
        delivery: { $ref: "#/components/schemas/DeliveryPatch" }
    Delivery:
      description: How records are delivered. All fields except `type` apply only to webhooks.
      type: object
      additionalProperties: false
      properties: &delivery
        type: { enum: [pull, webhook], x-default: pull }
        url:
          description: |
            The `http` or `https` URL of the endpoint, without user information or a fragment. Required for a webhook.
            Non-public addresses are rejected unless `--webhook-allow` permits them. For a host name, the server checks
            the resolved address when it connects.
          type: string
          maxLength: 2048
        format:
          description: |
            The format of the request body.

            - `record`: The record value, with its content type.
            - `cloudevents`: One CloudEvent in structured mode.
            - `batch`: An array of CloudEvents.
          enum: [record, cloudevents, batch]
          x-default: record
        secret:
          description: |
            The signing secret. If omitted, the server generates one and returns it once. Other responses show `****`.
          anyOf:
            - { $ref: "#/components/schemas/Secret" }
            - { $ref: "#/components/schemas/HiddenSecret" }
        timeout:
          description: The timeout for one attempt, from 100ms to 2m.
          allOf: [ { $ref: "#/components/schemas/Duration" } ]
          x-default: 15s
        concurrency:
          description: The maximum number of concurrent attempts.
          type: integer
          minimum: 1
          maximum: 256
          x-default: 8
        rate_limit:
          description: The maximum number of attempts per second. Null (the default) means no limit.
          type: [integer, "null"]
          minimum: 1
          maximum: 1000000
        batch:
          type: object
          additionalProperties: false
          properties: &deliveryBatch
            max_records: { type: integer, minimum: 1, maximum: 1000, x-default: 100 }
            linger:
              description: How long to wait for more records before sending a batch that is not full. At most 1m.
              allOf: [ { $ref: "#/components/schemas/DurationOrZero" } ]
              x-default: 100ms
        retry:
          description: |
            The retry delays after the first failure, the second failure, and so on, with up to 20% jitter in either
            direction. If the last retry fails, the record is dead-lettered. Each delay is at most 7d.
          type: array
          maxItems: 32
          items: { $ref: "#/components/schemas/DurationOrZero" }
          x-default: [5s, 5m, 30m, 2h, 5h, 10h, 14h, 20h, 24h]
        disable_after:
          description: |
            The server disables the subscription if all attempts fail for this long, from 1m to 365d. Null turns this
            check off.
          anyOf:
            - { $ref: "#/components/schemas/Duration" }
            - { type: "null" }
          x-default: 120h
        secret_url: { $ref: "#/components/schemas/SecretURL" }
        forward_headers:
          description: |
            The record headers that are also sent under their own names, such as `x-github-event`. This requires the
            format `record`. Reserved names and those in `headers` are rejected.
          type: [array, "null"]
          maxItems: 32
          items: { type: string, minLength: 1, maxLength: 128 }
        public_only:
          description: |
            Blocks all addresses that are not public, even those in the server's `webhook-allow`. The server sets this
            field when a client changes the URL with the scope `webhooks:operate`.
          type: boolean
        auth: { $ref: "#/components/schemas/WebhookAuth" }
        tls: { $ref: "#/components/schemas/WebhookTLS" }
        headers:
          description: |
            Additional headers to send with each request. Names are case-insensitive and are returned in lower case. You
            cannot set headers that describe the connection, the body, the signature or the record (`ce-*`,
            `millrace-*`, `record-header-*`).
          type: object
          maxProperties: 32
          propertyNames: { $ref: "#/components/schemas/HeaderName" }
          additionalProperties: { $ref: "#/components/schemas/HeaderValue" }
    DeliveryResponse:
      description: |
        The response form of `Delivery`. A token that has neither `subscriptions:manage` nor `webhooks:operate` for the
        webhook sees `url` as `ORIGIN/****`, and every value of `headers` as `****`.
      type: object
      properties:
        <<: *delivery
        type: { anyOf: [{ enum: [pull, webhook] }, { type: string }] }
        format: { anyOf: [{ enum: [record, cloudevents, batch] }, { type: string }] }
        batch:
          type: object
          properties: *deliveryBatch
        auth: { $ref: "#/components/schemas/WebhookAuthResponse" }
        tls: { $ref: "#/components/schemas/WebhookTLSResponse" }
    DeliveryPatch:
      description: A request that changes the scheme, host or port of `url` must provide every secret header again, or remove it.
      type: object
      additionalProperties: false
      properties:
        <<: *delivery
        headers:
          type: object
          maxProperties: 64
          propertyNames: { $ref: "#/components/schemas/HeaderName" }
          additionalProperties:
            anyOf:
              - { $ref: "#/components/schemas/HeaderValue" }
              - { type: "null" }
    SecretURL:
      description: |
        Treats the path and query of `url` as a secret. Responses then show `SCHEME://HOST/****`, which a request
        can repeat to keep the URL. Setting this back to false requires the complete `url`.
      type: boolean
    WebhookAuth:
      description: |
        Sets the `Authorization` header. `basic` requires `username` and `password`. `oauth2` uses the client
        credentials grant, and requires `token_url`, `client_id` and `client_secret`. Responses show secrets as
        `****`. An update keeps fields that are omitted or `****`, and null removes a field or the object. A request
        that changes `token_url` or the origin of `url` must provide the secret again.
      type: [object, "null"]
      additionalProperties: false
      properties: &webhookAuth
        type: { enum: [basic, oauth2] }
        username: { type: [string, "null"], maxLength: 4096 }
        password: { type: [string, "null"], maxLength: 4096 }
        token_url: { type: [string, "null"], minLength: 1, maxLength: 2048 }
        client_id: { type: [string, "null"], minLength: 1, maxLength: 4096 }
        client_secret: { type: [string, "null"], minLength: 1, maxLength: 4096 }
        client_auth:
          description: Sends the client's ID and secret with Basic authentication (the default) or as form fields.
          enum: [basic, body, null]
        scope: { type: [string, "null"], minLength: 1, maxLength: 4096 }
        audience: { type: [string, "null"], minLength: 1, maxLength: 4096 }
    WebhookAuthResponse:
      description: The response form of `WebhookAuth`.
      type: [object, "null"]
      properties:
        <<: *webhookAuth
        type: { anyOf: [{ enum: [basic, oauth2] }, { type: string }] }
    WebhookTLS:
      description: |
        A client `certificate` with its unencrypted `key`, and additional `ca` certificates to trust, as PEM text.
        They apply to the endpoint and the token endpoint. The key is hidden and updated like the secrets of `auth`.
      type: [object, "null"]
      additionalProperties: false
      properties: &webhookTLS
        certificate: { type: [string, "null"], minLength: 1, maxLength: 32768 }
        key: { type: [string, "null"], minLength: 1, maxLength: 32768 }
        ca: { type: [string, "null"], minLength: 1, maxLength: 32768 }
    WebhookTLSResponse:
      description: The response form of `WebhookTLS`.
      type: [object, "null"]
      properties: *webhookTLS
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
      properties:
        name: { $ref: "#/components/schemas/Name" }
        incarnation:
          description: Distinguishes this subscription from any earlier or later subscription with the same name.
          $ref: "#/components/schemas/UInt64"
        stream: { $ref: "#/components/schemas/StreamName" }
        stream_incarnation:
          description: The incarnation of the stream that the subscription is bound to.
          $ref: "#/components/schemas/UInt64"
        start:
          anyOf: *start
        rows_of:
          description: The table or view that was requested with the start `rows`. `stream` is then the view that copies it.
          $ref: "#/components/schemas/StreamName"
        ordering: { enum: [key, shard, none] }
        ack_deadline:
          description: |
            The time allowed for settling a message. Omitted for webhooks, as are `max_deliveries` and `backoff`.
          $ref: "#/components/schemas/Duration"
        delete_with_stream: { description: Present and true if the subscription is deleted with its stream., type: boolean }
        expired_records:
          description: The number of records that were unsettled when the stream expired. Omitted if there were none.
          $ref: "#/components/schemas/UInt64"
        delay: { description: The time from append to delivery. Omitted if there is none., type: string }
        where: { description: The SQL condition. Omitted if there is none., type: string }
        select: { description: The SQL projection. Omitted if there is none., type: string }
        max_in_flight: { type: integer, minimum: 1, maximum: 1000000 }
        max_deliveries: { type: integer, minimum: 1, maximum: 1000 }
        backoff:
          type: array
          items: { $ref: "#/components/schemas/DurationOrZero" }
        dead_letter: { $ref: "#/components/schemas/DeadLetterResponse" }
        delivery:
          allOf: [ { $ref: "#/components/schemas/DeliveryResponse" } ]
          required: [type]
        state:
          description: |
            The state `disabled` means that the server stopped delivery, and the field `disabled` gives the reason. The
            state `stream_replaced` means that the stream was deleted, and the subscription can only be deleted.
          anyOf: [{ enum: [active, paused, disabled, stream_replaced] }, { type: string }]
        disabled:
          type: object
          required: [reason, at]
          properties:
            reason: { description: A human-readable explanation., type: string }
            at: { $ref: "#/components/schemas/Time" }
        revoked_token: { $ref: "#/components/schemas/RevokedToken" }
        created_by: { $ref: "#/components/schemas/CreatedBy" }
        created_at: { $ref: "#/components/schemas/Time" }
        status: { $ref: "#/components/schemas/SubscriptionStatus" }
        webhook: { $ref: "#/components/schemas/WebhookStatus" }
        stats:
          description: |
            Present in a list with `stats=true`. Null if the stream was deleted, or if the values are unknown because the
            subscription is still loading or its node is in `missing_nodes`.
          anyOf: [{ $ref: "#/components/schemas/SubscriptionStats" }, { type: "null" }]
      examples:
        - { name: billing, incarnation: "17", stream: orders, stream_incarnation: "12",
            start: earliest, ordering: key, ack_deadline: 30s, max_deliveries: 16,
            backoff: [1s, 5s, 30s], max_in_flight: 1000, dead_letter: { stream: orders.dead },
            delivery: { type: pull }, state: active, created_at: "2026-01-01T00:00:00.000Z" }
    Attempt:
      type: object
      required: [id, cause, status, webhook_id, records, delivery, started_at, latency]
      properties:
        id: { type: string }
        cause: { anyOf: [{ enum: [delivery, resend, test] }, { type: string }] }
        status: { description: An attempt succeeds if the endpoint returns a 2xx status., enum: [succeeded, failed] }
        webhook_id: { description: The value of the `webhook-id` header. It is the same for every attempt to deliver these records., type: string }
        records:
          description: The records that were sent. Empty for a test event.
          type: array
          items:
            type: object
            required: [shard, offsets]
            properties:
              shard: { type: integer, minimum: 0 }
              offsets: { type: array, minItems: 1, items: { $ref: "#/components/schemas/Offset" } }
        delivery:
          description: |
            The attempt number, starting at 1. Circuit breaker probes and other attempts that do not use up a retry do
            not increase it.
          type: integer
          minimum: 1
        started_at: { $ref: "#/components/schemas/Time" }
        latency: { type: string, pattern: "^[0-9]+ms$" }
        http_status: { description: The status that the endpoint returned. Omitted if there was no response., type: integer, minimum: 100, maximum: 999 }
        error: { description: A human-readable description of the failure. Omitted if the attempt succeeded., type: string }
        answer: { description: "The first 4 KiB of the response body, if it is text. For a failed attempt, omitted unless the token may read the stream.", type: string }
        answer_base64: { description: "The first 4 KiB of the response body in base64, if it is not text.", type: string, contentEncoding: base64 }
        answer_withheld:
          description: |
            True if the response body is omitted because one of the records was erased. In a stream with erasures, that
            also applies to a record that can no longer be read.
          type: boolean
        answer_cut: { description: True if the response body was truncated., type: boolean }
        next_attempt: { $ref: "#/components/schemas/Time" }
      examples:
        - { id: 7-12, cause: delivery, status: failed, webhook_id: msg_v4iFn-RSrgZibpp_Ekzt4jD1,
            records: [ { shard: 0, offsets: ["1044"] } ], delivery: 1, started_at: "2026-01-01T00:00:00.000Z",
            latency: 12ms, http_status: 503, error: the endpoint returned 503, answer: Service Unavailable,
            next_attempt: "2026-01-01T00:00:05.000Z" }
    WebhookStatus:
      description: The current delivery status of a webhook.
      type: object
      required: [circuit, concurrency, in_flight, consecutive_failures]
      properties:
        circuit:
          description: |
            The state of the circuit breaker.

            - `closed`: Delivery is running normally.
            - `open`: The endpoint is considered down, and nothing is sent.
            - `half_open`: The server probes the endpoint with one request, or with several concurrent requests if the
              endpoint is reachable but returns errors. A failed probe does not use up a retry.
          enum: [closed, open, half_open]
        concurrency: { description: The number of concurrent requests that is currently allowed., type: integer, minimum: 1 }
        in_flight: { type: integer, minimum: 0 }
        consecutive_failures: { type: integer, minimum: 0 }
        held_until: { description: "No attempt starts before this time, because the circuit breaker is waiting to send a probe, the endpoint sent `Retry-After`, or the rate limit was reached.", $ref: "#/components/schemas/Time" }
        last_success_at: { description: The time of the last successful attempt since the server started., $ref: "#/components/schemas/Time" }
        last_error:
          description: The last failed attempt to deliver or resend records. Test events do not count.
          type: object
          required: [at, error]
          properties:
            at: { $ref: "#/components/schemas/Time" }
            http_status: { type: integer }
            error: { type: string }
    StreamEvent:
      description: |
        An event of a multi-stream read. A `record` also has the fields of `Record`, and a `gap` has `shard`, `from`, `to`
        and `reason`.
      type: object
      required: [event, stream]
      properties:
        event:
          description: |
            `stream` precedes a stream's first record, and `closed` follows its last. `removed` means that it was deleted,
            expired or is no longer readable. `gap` reports trimmed records, and `restored` that a restore from a backup
            lost records that the reader had received.
          anyOf: [{ enum: [record, stream, closed, removed, gap, restored] }, { type: string }]
        stream:
          description: The stream's name. Null for a stream under a prefix that was removed between two requests.
          type: [string, "null"]
        incarnation:
          description: Identifies the stream in `stream`, `closed`, `removed` and `restored`.
          $ref: "#/components/schemas/UInt64"
        count:
          description: |
            Replaces `incarnation` in a `removed` event for finished streams that the cursor had summarized, which happens
            only if a prefix has more than 500 streams.
          type: integer
    Record:
      type: object
      required: [shard, offset, timestamp]
      properties:
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        timestamp: { $ref: "#/components/schemas/Time" }
        key: { type: string }
        headers:
          type: object
          additionalProperties: { type: string }
        value: { description: "The JSON value as it was sent, except that line breaks between tokens are replaced by spaces." }
        value_base64: { description: "An opaque (non-JSON) value, encoded in base64.", type: string, contentEncoding: base64 }
        content_type: { description: The content type of the opaque value., type: string }
        value_text: { description: The opaque value as text. Present if its content type is `text/…` and it is valid UTF-8., type: string }
      # `oneOf` would be more precise, but client generators would turn it into two record types.
      minProperties: 4
      dependentRequired: { value_base64: [content_type], content_type: [value_base64], value_text: [value_base64] }
    Page:
      type: object
      required: [records, cursor, up_to_date]
      properties:
        records:
          type: array
          items: { $ref: "#/components/schemas/Record" }
        skipped:
          description: The records for which `where` or `select` raised an error. Absent if there are none.
          type: array
          items: { $ref: "#/components/schemas/SkippedRecord" }
        warnings:
          description: Likely mistakes in `where` or `select`, judged by the records that this page scanned. Absent if there are none.
          type: array
          items: { type: string }
        cursor: { description: Pass this value as `cursor` to continue reading., type: string }
        up_to_date:
          description: True if no more records were available when the server sent this response.
          type: boolean
        closed: { description: "Present and true if the stream is closed and no records follow this page.", type: boolean }
      examples:
        - records:
            - { shard: 0, offset: "1044", timestamp: "2026-01-01T00:00:00.000Z", key: u1,
                headers: { trace: a }, value: { total: 12.5 } }
          cursor: c1ACAAA8xDej
          up_to_date: true
    SkippedRecord:
      type: object
      required: [shard, offset, message]
      properties:
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        message: { description: The error that the record raised., type: string }
    Event:
      description: |
        One server-sent event. `data` is JSON text. It contains a Record for `record` and `message` events, an array of
        Records for `batch` events, a SkippedRecord for `skipped` events, and a Problem for `problem` events.
      type: object
      required: [event, data]
      properties:
        event: { anyOf: [{ enum: [open, record, message, batch, gap, checkpoint, skipped, warning, problem, end] }, { type: string }] }
        data: { type: string }
        id: { description: The cursor from which to resume after this event., type: string }
        retry: { description: The number of milliseconds that the client should wait before reconnecting., type: integer }
    Envelope:
      type: object
      required: [records]
      additionalProperties: false
      properties:
        records:
          type: array
          minItems: 1
          maxItems: 500000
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
        value: { description: "Any JSON value. Numbers, key order, escapes and spaces are preserved, but line breaks between tokens become spaces." }
        value_base64: { description: "An opaque (non-JSON) value, encoded in base64.", type: string, contentEncoding: base64 }
        content_type:
          description: The content type of the opaque value. The default is `application/octet-stream`.
          type: string
          pattern: "^[ -~]+$"
      # As in Record, `oneOf` is avoided. It would leave the generated client type without fields.
      if: { required: [value] }
      then: { properties: { value_base64: false, content_type: false } }
      else: { required: [value_base64] }
    CloudEvent:
      description: |
        A CloudEvents 1.0 event in JSON format. The entire event is stored as the record value, and `partitionkey`
        becomes the record key.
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
      properties:
        appended:
          description: The number of records. It is 0 only for an empty upload, or if all records are dead letters.
          type: integer
          minimum: 0
        dead_lettered:
          description: With `dead_letter`, the number of records that are in the dead-letter stream instead.
          type: integer
          minimum: 0
        hint:
          description: Advice for a request that was probably meant differently, such as a Kafka REST Proxy batch.
          type: string
        repeated:
          description: |
            For an upload with an `Idempotency-Key`, the number of records that an earlier request had already appended.
            For an array that an inbox splits, the number of events that were duplicates.
          type: integer
          minimum: 0
        duplicate:
          description: |
            True if the request was a duplicate. `ranges` then contains the offsets from the original request.
          type: boolean
        ranges:
          description: |
            The offset range in each shard, or several for a batch that was stored in parts. For an upload,
            a range can also include records from other requests.
          type: array
          items:
            type: object
            required: [shard, start, end]
            properties:
              shard: { type: integer, minimum: 0 }
              start: { $ref: "#/components/schemas/Offset" }
              end:
                description: The offset after the last record (exclusive).
                $ref: "#/components/schemas/Offset"
        kept_as:
          description: |
            The content type, if the value was stored as opaque bytes instead of JSON. Reads return such a value in
            `value_base64`.
          type: string
        closed: { description: "Present and true if the request closed the stream.", type: boolean }
    ConsumerName:
      description: A name that identifies the consumer in the list of consumers. It must not contain control characters.
      type: string
      pattern: "^[^\\u0000-\\u001f\\u007f]+$"
      minLength: 1
      maxLength: 255
    AckID:
      description: An opaque ID for one delivery of one record.
      type: string
      pattern: "^a[A-Za-z0-9_-]{6,43}$"
      examples: [aAMIIAQfGqg]
    Backlog:
      type: object
      required: [records, oldest_age]
      properties:
        records:
          description: The number of unsettled records up to the tail (the consumer lag).
          $ref: "#/components/schemas/UInt64"
        oldest_age:
          description: |
            The age of the oldest unsettled record, not counting the subscription's `delay`. Null if there is no such
            record or its age is unknown.
          anyOf:
            - { type: string, pattern: "^[0-9]{1,12}(ms|s|m|h|d)$" }
            - { type: "null" }
    SubscriptionDelay:
      description: |
        Deliver each record this long after it was appended, up to 365d. `0s` or null means no delay. A change also
        applies to the records that are waiting. The delay must be shorter than a `retention.age` that was set on the stream.
      anyOf:
        - $ref: "#/components/schemas/DurationOrZero"
        - type: "null"
    DeliveryState:
      anyOf: [{ enum: [active, paused, disabled] }, { type: string }]
    Message:
      type: object
      required: [ack_id, delivery, record]
      properties:
        ack_id: { $ref: "#/components/schemas/AckID" }
        delivery:
          description: The delivery count, starting at 1.
          type: integer
          minimum: 1
        deadline:
          description: The time by which the consumer must settle the message or extend the deadline.
          $ref: "#/components/schemas/Time"
        record: { $ref: "#/components/schemas/Record" }
    Pull:
      type: object
      additionalProperties: false
      properties:
        max_messages: { type: integer, minimum: 1, maximum: 10000, x-default: 100 }
        max_bytes:
          description: |
            The approximate maximum size of the response in bytes, at most 16 MiB. The response includes the first
            message even if that message is larger.
          type: string
          pattern: "^[1-9][0-9]{0,7}$"
          x-default: "1048576"
        wait:
          description: How long to wait for the first message, at most 60s.
          type: string
          pattern: "^[0-9]{1,9}(ms|s|m)$"
          x-default: 0s
        consumer: { $ref: "#/components/schemas/ConsumerName" }
    Pulled:
      type: object
      required: [messages, backlog, state]
      properties:
        messages:
          type: array
          items: { $ref: "#/components/schemas/Message" }
        backlog:
          description: |
            The backlog of the subscription. Null if the wait ended early because the server is shutting down.
          anyOf:
            - { $ref: "#/components/schemas/Backlog" }
            - { type: "null" }
        state:
          description: The state of the subscription. Only an `active` subscription delivers messages.
          $ref: "#/components/schemas/DeliveryState"
        closed: { description: "Present and true if the stream is closed and all of its records are settled.", type: boolean }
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
                description: The delay before redelivery, at most 7d. It overrides the subscription's `backoff`.
                $ref: "#/components/schemas/DurationOrZero"
              reason:
                description: If this is the last allowed failure, the dead letter's reason is `max_deliveries`, a colon and this text.
                type: string
                maxLength: 255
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
                description: The time from now until the new deadline, from 100ms to 12h.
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
                description: An explanation that is stored with the dead letter.
                type: string
                maxLength: 255
    Settled:
      type: object
      required: [results]
      properties:
        results:
          type: array
          items:
            type: object
            required: [ack_id, status]
            properties:
              ack_id: { $ref: "#/components/schemas/AckID" }
              status: { enum: [ok, stale] }
    MessageEvent:
      description: |
        One server-sent event. `data` is JSON text. It contains a Message for `message` events and a Problem for
        `problem` events. For `end` events, it gives the reason: `closed`, `deleted`, `stream_deleted` or `delivery_changed`.
      type: object
      required: [event, data]
      properties:
        event: { anyOf: [{ enum: [open, message, problem, end] }, { type: string }] }
        data: { type: string }
        retry: { description: The number of milliseconds that the client should wait before reconnecting., type: integer }
    Consumer:
      type: object
      required: [consumer, kind, in_flight, waiting, max_in_flight, since, last_seen]
      properties:
        consumer: { description: The name of the consumer. Empty if the consumer did not provide one., type: string }
        kind: { anyOf: [{ enum: [pull, sse, webhook] }, { type: string }] }
        in_flight: { type: integer, minimum: 0 }
        waiting: { description: True if the consumer is ready to receive messages., type: boolean }
        max_in_flight:
          description: |
            The in-flight limit that the consumer requested. Null if it gets a fair share of the subscription's limit.
          type: [integer, "null"]
        since: { $ref: "#/components/schemas/Time" }
        last_seen: { $ref: "#/components/schemas/Time" }
      examples:
        - { consumer: w1, kind: pull, in_flight: 12, waiting: true, max_in_flight: null,
            since: "2026-01-01T00:00:00.000Z", last_seen: "2026-01-01T00:00:30.000Z" }
    InFlight:
      type: object
      required: [ack_id, shard, offset, delivery, consumer, deadline]
      properties:
        ack_id: { $ref: "#/components/schemas/AckID" }
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        delivery: { type: integer, minimum: 1 }
        consumer: { type: string }
        deadline:
          description: The acknowledgement deadline. Null for webhooks, which use their own timeout.
          anyOf:
            - { $ref: "#/components/schemas/Time" }
            - { type: "null" }
      examples:
        - { ack_id: aAMIIAQfGqg, shard: 0, offset: "1044", delivery: 2, consumer: w1,
            deadline: "2026-01-01T00:00:30.000Z" }
    GivenUp:
      type: object
      required: [shard, offset, deliveries, reason, at, place]
      properties:
        shard: { type: integer, minimum: 0 }
        offset: { $ref: "#/components/schemas/Offset" }
        deliveries: { type: integer, minimum: 0 }
        reason: { description: Replaced by a generic sentence if it could quote records that the token may not read., type: string }
        at: { $ref: "#/components/schemas/Time" }
        place:
          description: |
            The position of the record in the dead-letter stream. Null if the record was discarded or has not been
            written there yet.
          anyOf:
            - type: object
              required: [shard, offset]
              properties:
                shard: { type: integer, minimum: 0 }
                offset: { $ref: "#/components/schemas/Offset" }
            - { type: "null" }
      examples:
        - { shard: 0, offset: "1044", deliveries: 16, reason: max_deliveries,
            at: "2026-01-01T00:00:00.000Z", place: { shard: 0, offset: "7" } }
    SeekPlace:
      description: |
        A position in the stream. Use `earliest`, `tail`, a time (`@TIME`), or an object that maps shard indexes to
        offsets.
      anyOf:
        - { enum: [earliest, tail] }
        - { $ref: "#/components/schemas/AtTime" }
        - type: object
          minProperties: 1
          propertyNames: { pattern: "^(0|[1-9][0-9]{0,3})$" }
          additionalProperties: { $ref: "#/components/schemas/Offset" }
    Replay:
      description: The progress of a replay in one shard.
      type: object
      required: [id, shard, only, place, end, left]
      properties:
        id: { $ref: "#/components/schemas/UInt64" }
        shard: { type: integer, minimum: 0 }
        only: { enum: [all, failed] }
        place:
          description: All replayed records below this offset are settled.
          $ref: "#/components/schemas/Offset"
        end:
          description: The offset at which the replay ends.
          $ref: "#/components/schemas/Offset"
        left:
          description: The number of records in the replay that are not yet settled.
          $ref: "#/components/schemas/UInt64"
      examples:
        - { id: "4", shard: 0, only: failed, place: "120", end: "1044", left: "17" }
    SubscriptionStatus:
      description: The current delivery status of the subscription.
      type: object
      required: [backlog, in_flight, consumers, blocked_by, counts, shards, gaps, replays]
      properties:
        backlog: { $ref: "#/components/schemas/Backlog" }
        in_flight: { type: integer, minimum: 0 }
        consumers: { type: integer, minimum: 0 }
        blocked_by:
          description: |
            The reason why delivery is stalled even though records and consumers are available, or null.

            - `window`: Too many records of one shard are unsettled, for example behind a failing record of their key.
            - `dead_letter`: A record cannot be appended to the dead-letter stream.
            - `journal`: The progress of the subscription cannot be written to storage.
            - `log`: The stream cannot be read.
            - `filter`: The filter cannot be evaluated, for example because no SQL worker can start.
          anyOf:
            - type: object
              required: [reason, detail]
              properties:
                reason: { anyOf: [{ enum: [window, dead_letter, journal, log, filter] }, { type: string }] }
                detail: { type: string }
            - { type: "null" }
        counts:
          description: |
            `acked`, `redeliveries` and `filtered` are counted since the server started. The other values are counted
            since the subscription was created.
          type: object
          required: [acked, redeliveries, dead_letters, dropped, missed]
          properties:
            acked: { $ref: "#/components/schemas/UInt64" }
            redeliveries: { $ref: "#/components/schemas/UInt64" }
            dead_letters: { $ref: "#/components/schemas/UInt64" }
            dropped: { description: The number of failed records that were discarded because there is no dead-letter stream., $ref: "#/components/schemas/UInt64" }
            filtered: { description: The number of records that were skipped because they did not match `where`., $ref: "#/components/schemas/UInt64" }
            missed: { description: The number of records that were trimmed before they could be delivered., $ref: "#/components/schemas/UInt64" }
        shards:
          type: array
          items:
            type: object
            required: [shard, floor, tail, settled_above]
            properties:
              shard: { type: integer, minimum: 0 }
              floor: { description: All records below this offset are settled (the committed offset)., $ref: "#/components/schemas/Offset" }
              tail: { $ref: "#/components/schemas/Offset" }
              settled_above: { description: The number of settled records above `floor`., $ref: "#/components/schemas/UInt64" }
        gaps:
          description: The most recent offset ranges that were trimmed before they could be delivered.
          type: array
          items:
            type: object
            required: [shard, from, to, reason]
            properties:
              shard: { type: integer, minimum: 0 }
              from: { $ref: "#/components/schemas/Offset" }
              to: { $ref: "#/components/schemas/Offset" }
              reason: { const: trimmed }
        replays:
          description: The replays that are in progress.
          type: array
          items: { $ref: "#/components/schemas/Replay" }
        warnings:
          description: |
            Likely mistakes in `where` or `select`, and the first error that they raised. They cover the records that were
            evaluated since the filter was changed or the subscription's node started. Absent if there are none, or
            if the token may not read the stream.
          type: array
          items: { type: string }
        closed: { description: "Present and true if the stream is closed and all of its records are settled.", type: boolean }
    Cluster:
      type: object
      required: [id, store, node, view, shards, without_owner, reason, unready]
      properties:
        id: { description: "The name of the cluster, which is the same on all nodes. Null for a standalone server.", type: [string, "null"] }
        store: { description: "The storage backend. `file` is the local disk, and `nats` is NATS JetStream.", anyOf: [{ enum: [file, nats] }, { type: string }] }
        node: { description: The node that produced this response., type: string }
        view:
          description: |
            The last stable membership view, which lists the nodes that shards are assigned to. Null until the first
            view is established. Nodes that have the same view report the same `id`.
          anyOf:
            - type: object
              required: [id, nodes]
              properties:
                id: { type: string, pattern: "^[0-9a-f]{16}$" }
                nodes: { type: array, items: { type: string } }
            - { type: "null" }
        shards: { description: The total number of shards in all streams., type: integer, minimum: 0 }
        without_owner:
          description: The number of shards, subscriptions, connectors and queries that currently have no owner node.
          type: object
          required: [shards, subscriptions, connectors]
          properties:
            shards: { type: integer, minimum: 0 }
            subscriptions: { type: integer, minimum: 0 }
            connectors: { type: integer, minimum: 0 }
            queries: { description: Queries and views. Absent if zero., type: integer, minimum: 0 }
        reason: { description: The reason why the resources in `without_owner` have no owner., type: [string, "null"] }
        unready: { description: "The reason why this node cannot accept appends, or null if it is ready.", type: [string, "null"] }
        warnings: { description: "Conditions that an operator should fix even though this node is still serving requests: those in `/readyz`, problems of the pools, and NATS servers that are catching up.", type: array, items: { type: string } }
        remarks: { description: Informational notices that require no action., type: array, items: { type: string } }
        last_backup_at:
          description: When the last complete backup ended, or null if there was none.
          anyOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        format:
          description: The format of the stored data.
          type: object
          required: [version, latest, waiting_for]
          properties:
            version: { description: "The store's format version. Releases that support only lower ones cannot open the store.", type: integer, minimum: 1 }
            latest: { description: The version to which this node migrates the store., type: integer, minimum: 1 }
            waiting_for:
              description: |
                The nodes that must be upgraded before the store is migrated, including stopped ones. The cluster can be
                rolled back until then. Empty if no upgrade is in progress.
              type: array
              items: { type: string }
        pools:
          description: |
            The NATS streams that small shards share. Null for a standalone server. The numbers are measured in the
            background, and can be a few minutes old in a large cluster.
          anyOf:
            - type: object
              required: [enabled, count, shards, shards_max, bytes, dedicated_logs, missing]
              properties:
                enabled: { description: False in an upgraded cluster until an operator enables pools., type: boolean }
                count: { description: The number of pools., type: integer, minimum: 0 }
                shards: { description: The number of shards and journals in pools., type: integer, minimum: 0 }
                shards_max: { description: "The limit on `shards`, at which creating a resource fails.", type: integer, minimum: 0 }
                bytes: { description: The size of one replica of all pools., $ref: "#/components/schemas/UInt64" }
                dedicated_logs: { description: The number of shards that have a NATS stream of their own., type: integer, minimum: 0 }
                missing: { description: The NATS stream names of pools that were lost., type: array, items: { type: string } }
            - { type: "null" }
        log_servers:
          description: The NATS servers that store the records. Null for a standalone server.
          anyOf:
            - type: object
              required: [total, copies, absent]
              properties:
                total: { description: "The number of servers with JetStream enabled, or null if it is not yet known.", type: [integer, "null"], minimum: 1 }
                copies: { description: The number of servers that store each record (the replication factor)., type: integer, minimum: 1 }
                absent: { description: "The servers that are known to be unavailable. If there are more servers than copies, the list may be incomplete.", type: array, items: { type: string } }
                catching_up: { description: The reachable servers whose replicas are behind. Absent if there are none., type: array, items: { type: string } }
            - { type: "null" }
        unreadable:
          description: |
            With `unreadable=true`, the problems of kind `shard_unreadable`, and those of kind `tier_failing` that concern
            unavailable or corrupt objects. `items` has at most ten per node.
          type: object
          required: [items, total, missing_nodes]
          properties:
            items: { type: array, items: { $ref: "#/components/schemas/HealthProblem" } }
            total: { type: integer, minimum: 0 }
            missing_nodes: { $ref: "#/components/schemas/MissingNodes" }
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
      properties:
        id: { type: string }
        status:
          description: |
            The membership status of the node.

            - `alive`: The node is responding.
            - `suspect`: The node has not responded recently.
            - `dead`: The node has not responded for long enough to be considered failed.
            - `leaving`: The node is handing its work over to other nodes.
            - `left`: The node shut down gracefully.
          anyOf: [{ enum: [alive, suspect, dead, leaving, left] }, { type: string }]
        draining: { description: Also true while the state of queries is being loaded before a planned move., type: boolean }
        reaches_store: { description: False if the node cannot append to NATS. Other nodes then take over its work., type: boolean }
        address: { description: "The HTTP URL of the node, or null if it does not advertise one.", type: [string, "null"] }
        zone: { type: [string, "null"] }
        version: { type: [string, "null"] }
        generation: { description: Increases each time the node starts., $ref: "#/components/schemas/UInt64" }
        incarnation: { description: Increases within a generation each time the node announces an update about itself., $ref: "#/components/schemas/UInt64" }
        since: { description: "The time at which the node became alive, suspect or dead, or left the cluster.", $ref: "#/components/schemas/Time" }
        shards: { description: The number of stream shards that the node owns., type: integer, minimum: 0 }
        subscriptions: { type: integer, minimum: 0 }
        connectors: { type: integer, minimum: 0 }
        queries: { description: The number of queries and views that the node owns. Absent if zero., type: integer, minimum: 0 }
        queries_loading:
          description: The number of queries and views whose state this node is still loading. Present only while a node drains.
          type: integer
          minimum: 0
      examples:
        - { id: n2, status: alive, draining: false, address: "http://10.0.0.8:8420", zone: b, version: 0.1.0,
            generation: "1767225600000", incarnation: "3", since: "2026-01-01T00:00:00.000Z", shards: 6,
            subscriptions: 1, connectors: 0 }
    ClusterEvent:
      description: |
        One server-sent event. `data` is a JSON object with the time in `at` and, if the event concerns one node, its
        name in `node`.

        - `view` lists in `nodes` the nodes that shards are now assigned to.
        - `ownership` reports how many resources the node now owns. Without `node`, it reports how many have no owner.
        - `moved` reports that `shard` of `stream` is moving to the node, because that node had a lower load than
          others.
      type: object
      required: [event, data]
      properties:
        event:
          anyOf:
            - enum:
                [open, joined, suspected, refuted, died, left, draining, resumed, view, ownership, moved, superseded,
                 gap, problem]
            - { type: string }
        data: { type: string }
        id: { type: string }
        retry: { description: The number of milliseconds that the client should wait before reconnecting., type: integer }
    ConnectorType:
      type: object
      required: [name, kind]
      properties:
        name: { $ref: "#/components/schemas/Name" }
        kind: { enum: [source, destination] }
        spec: { description: The specification that the connector program reports., type: object }
    ConnectorConfig:
      description: |
        The configuration of the connector. It must match `spec.connectionSpecification` of the connector type.
      type: object
    MemberPaths:
      description: A list of field paths. Each path is a list of field names, from the outermost to the innermost.
      type: array
      items: { type: array, minItems: 1, items: { type: string } }
      examples: [[[id]]]
    SourceStream:
      type: object
      required: [name, stream]
      additionalProperties: false
      properties: &sourceStream
        name: { description: The name of the stream in the source., type: string }
        namespace: { description: The namespace in the source. Required if several namespaces have a stream with this name., type: [string, "null"] }
        stream: { description: The Millrace stream that receives the records., $ref: "#/components/schemas/Name" }
        sync_mode:
          description: |
            The default is `incremental` if the source supports it. With `full_refresh`, every run appends all records
            again, but a failed run resumes where it stopped.
          enum: [incremental, full_refresh, null]
        cursor_field: { description: "The path of the field that tracks incremental progress. If empty, the source's default is used.", type: array, items: { type: string } }
        primary_key:
          description: |
            The fields that form the record key. Records with the same key go to the same shard, in order. If null, the
            source's default is used.
          oneOf: [{ $ref: "#/components/schemas/MemberPaths" }, { type: "null" }]
        mirror:
          description: |
            If true, the server appends `null` for each key in the Millrace stream that the source no longer has. It
            does so after each full refresh, and after the first successful run that follows `:reset`. Requires a
            primary key, and no other source may write to the stream. Responses omit the field unless it is true.
          type: boolean
    SourceStreamResponse:
      description: The response form of `SourceStream`.
      type: object
      required: [name, stream]
      properties: *sourceStream
    Schedule:
      description: |
        When the connector runs.

        - `continuous` (the default): A destination receives records as they arrive. A source starts again ten seconds
          after a successful run, or one hour after it if any of its streams uses `full_refresh`.
        - `once`: The connector runs one time.
        - An interval, such as `every 1h`. A destination's interval cannot exceed a `retention.age` that was set on its stream.
        - A five-field cron expression, in UTC.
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
          description: For a source, the streams to import.
          type: array
          minItems: 1
          items: { $ref: "#/components/schemas/SourceStream" }
        stream: { description: "For a destination, the Millrace stream to export.", $ref: "#/components/schemas/StreamName" }
        mode:
          description: |
            How a destination writes records.

            - `append`: Adds every record.
            - `append_dedup`: Keeps only the latest record for each `primary_key`. In the included destinations, a
              `null` value, `_ab_cdc_deleted_at` or a record that does not match `where` deletes the row.
            - `overwrite`: Replaces the target with the full contents of the stream, or the rows of the view, on every run.
          enum: [append, append_dedup, overwrite]
        target: { description: "The name of the target in the destination, usually a table. The default is the name of the stream.", type: string }
        namespace: { description: The namespace of the target in the destination., type: [string, "null"] }
        primary_key: { $ref: "#/components/schemas/MemberPaths" }
        where:
          description: For a destination, a SQL condition that selects the records to export. Null removes it.
          type: [string, "null"]
        select:
          description: For a destination, SQL expressions whose results replace each value. Null removes them.
          type: [string, "null"]
        keep_unmatched:
          description: |
            For `append_dedup`. If true, a record that does not match `where` is skipped, and does not delete the row
            of its primary key. Use it for a stream that mixes kinds of records whose IDs overlap.
          type: boolean
        dead_letter:
          description: |
            For a destination, an existing stream that receives, at least once, the records for which the filter raised
            an error and those that an included destination rejected. Null removes it.
          $ref: "#/components/schemas/DeadLetter"
        schema:
          description: |
            A JSON Schema for the records, for destinations that need one. If it has no `properties`, the server infers
            the schema from the records and extends it as new fields appear.
          type: object
    Connector:
      type: object
      required:
        [name, incarnation, type, kind, config, schedule, desired_state, node, state, next_run_at, restarts,
         last_error, checkpoint, records, bytes, bad_lines, lag, guarantee, created_at]
      properties:
        <<: *connectorSettings
        name: { $ref: "#/components/schemas/Name" }
        incarnation: { $ref: "#/components/schemas/UInt64" }
        streams:
          description: For a source, the streams to import.
          type: array
          minItems: 1
          items: { $ref: "#/components/schemas/SourceStreamResponse" }
        dead_letter: { $ref: "#/components/schemas/DeadLetterResponse" }
        kind: { enum: [source, destination] }
        config:
          description: |
            The configuration, with each secret shown as `"****"`. Null if the server cannot determine from the
            connector program which fields are secret.
          type: [object, "null"]
        desired_state: { enum: [running, paused] }
        state:
          description: |
            The current state of the connector. Between runs, it can be one of the following:

            - `backoff`: The last run failed, and the connector is waiting to retry.
            - `completed`: The last run finished, and the connector is waiting for its next scheduled run, if any.
            - `failed`: The last run failed, and a retry cannot succeed until the cause is fixed.
          anyOf: [{ enum: [created, checking, running, backoff, paused, completed, failed] }, { type: string }]
        node: { description: The node that runs the connector., type: string }
        next_run_at:
          oneOf: [{ $ref: "#/components/schemas/Time" }, { type: "null" }]
        pause_between_runs:
          description: |
            For a source with the schedule `continuous`, the delay between runs. It is `10s`, or `1h` if any of its
            streams uses `full_refresh`. Null until the sync modes are known.
          type: [string, "null"]
          examples: [1h]
        restarts: { description: The number of runs that were started after a failed run., type: integer }
        last_error:
          type: [object, "null"]
          required: [type, message, at]
          properties:
            type: { anyOf: [{ enum: [config_error, transient_error, system_error] }, { type: string }] }
            message: { description: Replaced by a generic sentence if it could quote records that the token may not read., type: string }
            at: { $ref: "#/components/schemas/Time" }
        checkpoint:
          description: The time and age of the last durable checkpoint.
          type: [object, "null"]
          required: [at, age]
          properties:
            at: { $ref: "#/components/schemas/Time" }
            age: { type: string, examples: [3s] }
        records: { description: The number of records transferred., $ref: "#/components/schemas/UInt64" }
        bytes: { description: The number of bytes transferred., $ref: "#/components/schemas/UInt64" }
        bad_lines: { description: The number of output lines from the connector program that were not valid Airbyte messages., $ref: "#/components/schemas/UInt64" }
        ignored_records:
          description: |
            The number of records from a source that were not appended, because they were malformed or their stream is
            not in `streams`. They also count in `bad_lines`. For a destination, the number of records that were skipped
            because its filter raised an error.
          $ref: "#/components/schemas/UInt64"
        filtered_records:
          description: |
            The number of records that a destination skipped because they did not match `where`, or that a source sent
            although its stream had the same or a later version of the row.
          $ref: "#/components/schemas/UInt64"
        repaired_records:
          description: |
            The number of records from a source that were invalid JSON and were repaired, for example by replacing `NaN`
            with `null`, or in which the source has nulled or truncated a field.
          $ref: "#/components/schemas/UInt64"
        lag:
          description: For a running destination, the number of records that it has not yet confirmed.
          oneOf: [{ $ref: "#/components/schemas/UInt64" }, { type: "null" }]
        guarantee:
          description: |
            The delivery guarantee. A source reports `at_least_once` if a run had to append records before the source
            emitted a state message for them. A destination reports `at_least_once` in `append` mode, because it can
            receive records again after a crash. Destinations that deduplicate records by `id`, such as those included
            with Millrace, still store each record only once.
          enum: [exactly_once, at_least_once]
        revoked_token: { $ref: "#/components/schemas/RevokedToken" }
        created_by: { $ref: "#/components/schemas/CreatedBy" }
        created_at: { $ref: "#/components/schemas/Time" }
        closed: { description: "Present and true if the stream of a continuous destination is closed and all of its records are confirmed.", type: boolean }
    WebhookEvent:
      description: |
        A record in the stream `_webhook_events`. Its key is the subscription's name, and its header `millrace-event`
        repeats the type. After a crash, an event can appear again with the same `id`.
      type: object
      required: [id, type, time, subscription, stream]
      properties:
        id: { type: string }
        type: { anyOf: [{ enum: [webhook.down, webhook.recovered, webhook.disabled, webhook.dead_lettered, webhook.dropped, webhook.events_omitted] }, { type: string }] }
        time: { type: string, format: date-time }
        subscription: { type: string }
        stream: { description: The subscription's stream., type: string }
        down_since: { description: The time of the matching `webhook.down` event., type: string, format: date-time }
        reason: { description: Why the endpoint or the record failed., type: string }
        shard: { type: integer }
        offset: { type: string }
        deliveries: { type: integer }
        place:
          description: The record's position in the dead-letter stream, or null if it has none or it is unknown.
          type: [object, "null"]
          properties: { shard: { type: integer }, offset: { type: string } }
        count: { description: The number of failed records that have no event of their own., type: integer }
    AuditEntry:
      description: |
        A record in the stream `_audit` that describes one administrative request. The entry is stored before the server
        responds to the request, unless it cannot be written.
      type: object
      required: [time, token, address, node, operation, method, path, status, code, request_id]
      properties:
        time: { description: The time at which the request arrived., $ref: "#/components/schemas/Time" }
        token: { description: "The name of the token, or null if the request was not authenticated.", type: [string, "null"] }
        address:
          description: |
            The address of the client, or of the proxy that forwarded the request. Null if `millrace tokens create`
            created a token directly, without the HTTP API.
          type: [string, "null"]
        node: { description: The node that received the request., type: string }
        operation: { description: The `operationId` of the request., type: string }
        method: { type: string }
        path: { description: "The request path, without the query string.", type: string }
        target: { description: "For a request that creates a ticket, the path that the ticket grants access to.", type: string }
        status: { description: "The response status. Null if the client disconnected first, in which case the request may have been applied.", type: [integer, "null"] }
        code: { description: "The error code, if the request failed.", type: [string, "null"] }
        request_id: { type: string }
        dry_run: { description: "Present if the request was a dry run, which changes nothing.", type: boolean }
        refusals_omitted:
          description: |
            The number of rejected requests before this entry that this node did not record. A node records the first
            1,000 rejections for each token, and then one every ten seconds. All unauthenticated requests share one such
            allowance.
          type: integer
        entries_lost:
          description: |
            The number of other requests before this entry that this node could not write to `_audit`. They appear only
            in the log of the node.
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
        code: { $ref: "#/components/schemas/ProblemCodeResponse" }
        detail: { type: string }
        retryable:
          description: True if a retry of the same request may succeed.
          type: boolean
        applied:
          description: Whether the request took effect. The value `maybe` occurs only with 500, 502, 503 and 504.
          enum: ["no", maybe, "yes"]
        request_id: { type: string }
        pointer: { description: The JSON pointer to the invalid field., type: string }
        parameter: { description: The name of the invalid query parameter., type: string }
        header: { description: The name of the invalid header., type: string }
        line: { description: "For NDJSON, the number of the invalid line, starting at 1.", type: integer }
        record: { description: "The index of the invalid record, starting at 0.", type: integer }
        field: { description: "For `column_mismatch`, the field that does not fit. For `column_in_use`, the column.", type: string }
        expected: { description: "For `column_mismatch`, the type of the column. Absent if the field is not a column.", type: string }
        lines: { description: "For an upload, the number of lines that were processed, counted from the start of the body.", type: integer }
        appended: { description: "For an upload, the number of records that the processed lines produced.", type: integer }
        position:
          description: The position of the error, starting at 0. It counts Unicode code points in SQL, and bytes elsewhere.
          $ref: "#/components/schemas/UInt64"
        clause:
          description: For SQL errors, the text that `position` refers to. `ticket` is the condition that a ticket pins.
          anyOf: [{ enum: [sql, where, select, ticket] }, { type: string }]
        limit: { description: The name of the limit that was exceeded., type: string }
        max: { description: The maximum value that the limit allows., $ref: "#/components/schemas/UInt64" }
        fields: { description: The fields whose values differ from the existing settings., type: array, items: { type: string } }
        name: { description: The invalid name., type: string }
        incarnation:
          description: For `stream_replaced`, the current incarnation of the stream.
          $ref: "#/components/schemas/UInt64"
        shard_count: { description: "For `too_many_shards`, the number of shards in the stream.", type: integer }
        shards_max: { description: "For `too_many_shards`, the maximum number of shards that one request can read.", type: integer }
        offered: { description: "For `not_acceptable`, the available content types.", type: string }
        scopes: { description: "For `forbidden`, the scopes that allow the request. Any one of them is sufficient.", type: array, items: { type: string } }
        token: { description: "The token that was not found, or whose limit was exceeded.", type: string }
        stream: { description: "The stream that was not found, or whose limit was exceeded.", type: string }
        subscription: { description: The subscription that was not found., type: string }
        attempt: { description: The webhook attempt that was not found., type: string }
        inbox: { description: The inbox that was not found., type: string }
        reason: { description: Why the sender of a webhook could not be verified., type: string }
        query: { description: The query that was not found., type: string }
        view: { description: The view that the error refers to., type: string }
        key: { description: The key of the row that was not found., type: string }
        streams: { description: "For `row_recomputed`, the inputs of the view that the token may see.", type: array, items: { type: string } }
        connector: { description: The connector that was not found., type: string }
        connector_type: { description: The connector type that was not found., type: string }
        node: { description: The node that the error refers to., type: string }
        subscriptions:
          description: For `stream_in_use`, the first ten subscriptions that use the stream, sorted by name.
          type: array
          items: { $ref: "#/components/schemas/Name" }
        subscription_count: { description: "For `stream_in_use`, the number of subscriptions that use the stream.", type: integer }
        connectors:
          description: For `stream_in_use`, the first ten connectors that use the stream, sorted by name.
          type: array
          items: { $ref: "#/components/schemas/Name" }
        connector_count: { description: "For `stream_in_use`, the number of connectors that use the stream.", type: integer }
        queries:
          description: For `stream_in_use`, the first ten continuous queries and views that use the stream, if there are any.
          type: array
          items: { $ref: "#/components/schemas/Name" }
        query_count: { description: "For `stream_in_use`, the number of continuous queries and views that use the stream.", type: integer }
        shard: { description: The shard that the error refers to., type: [integer, string] }
        host: { description: "The rejected `Host` header, which is not an allowed name or address.", type: string }
        origin: { description: "The rejected `Origin` header, which is not in the list of allowed origins.", type: string }
        content_type: { description: "The unsupported content type. For `content_type_mismatch`, the content type of the stream.", type: string }
        content_encoding: { description: The unsupported content encoding., type: string }
        hint: { description: A suggestion for fixing the request., type: string }
        file: { description: "For `damaged`, the path of the corrupt file, relative to the data directory.", type: string }
        etag: { description: "For `revision_mismatch`, the current ETag.", type: string }
        erasure: { description: "The ID of a cascading erasure that must be repeated.", $ref: "#/components/schemas/UInt64" }
        tail: { description: The current tail of the shard., $ref: "#/components/schemas/Offset" }
        earliest: { description: The offset of the oldest retained record in the shard., $ref: "#/components/schemas/Offset" }
        cursor: { description: "For `trimmed`, a cursor from which reading can continue.", type: string }
        expected_seq: { $ref: "#/components/schemas/UInt64" }
        oldest_seq: { $ref: "#/components/schemas/UInt64" }
        current_epoch: { $ref: "#/components/schemas/UInt64" }
        shards:
          description: The result of the append in each shard of the batch.
          type: array
          items:
            type: object
            required: [shard, applied]
            properties:
              shard: { type: integer }
              applied: { enum: ["no", maybe, "yes"] }
              start: { $ref: "#/components/schemas/Offset" }
              end: { $ref: "#/components/schemas/Offset" }
              code: { $ref: "#/components/schemas/ProblemCodeResponse" }
      examples:
        - { type: "urn:millrace:problem:tail_moved", title: Shard tail does not match If-Match,
            status: 412, code: tail_moved,
            detail: "If-Match does not match the tail of the shard, which is 1046.", retryable: false,
            applied: "no", request_id: 5f2c1a9b0d3e4f60, tail: "1046" }
    ProblemCodeResponse:
      description: A value of `ProblemCode`, or one that a later release adds.
      anyOf: [{ $ref: "#/components/schemas/ProblemCode" }, { type: string }]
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
        - column_mismatch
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
        - record_not_found
        - tier_not_configured
        - erasure_not_found
        - exists_differently
        - already_exists
        - revision_mismatch
        - fixed_field
        - catalog_full
        - catalog_failed
        - stream_replaced
        - stream_in_use
        - column_in_use
        - stream_closed
        - content_type_mismatch
        - stale_stream_seq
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
        - invalid_sql
        - sql_unknown_stream
        - sql_failed
        - sql_limit_exceeded
        - sql_busy
        - sql_unavailable
        - inbox_not_found
        - invalid_signature
        - query_not_found
        - view_not_found
        - row_not_found
        - view_stopped
        - row_recomputed
        - force_required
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
        - feature_unsupported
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
        - storage_unavailable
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
  column_mismatch: { status: 400, title: "Record does not fit the stream's columns", retryable: false }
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
  tier_not_configured: { status: 409, title: "No bucket is configured", retryable: false }
  erasure_not_found: { status: 404, title: "Erasure not found", retryable: false }
  record_not_found: { status: 404, title: "Record not found", retryable: false }
  exists_differently: { status: 409, title: "Resource already exists with different settings", retryable: false }
  already_exists: { status: 412, title: "Resource already exists", retryable: false }
  revision_mismatch: { status: 412, title: "ETag does not match", retryable: false }
  fixed_field: { status: 409, title: "Field cannot be changed", retryable: false }
  catalog_full: { status: 409, title: "Resource limit reached", retryable: false }
  catalog_failed: { status: 503, title: "Metadata catalog unavailable", retryable: true }
  stream_replaced: { status: 410, title: "Stream was deleted or recreated", retryable: false }
  stream_in_use: { status: 409, title: "Stream is in use", retryable: false }
  column_in_use: { status: 409, title: "Column is in use", retryable: false }
  stream_closed: { status: 409, title: "Stream is closed", retryable: false }
  content_type_mismatch: { status: 409, title: "Content type does not match the stream", retryable: false }
  stale_stream_seq: { status: 409, title: "Stream-Seq is not greater than the previous one", retryable: false }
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
  invalid_sql: { status: 422, title: "Invalid SQL", retryable: false }
  sql_unknown_stream: { status: 422, title: "SQL names an unknown stream", retryable: false }
  sql_failed: { status: 422, title: "SQL raised an error", retryable: false }
  sql_limit_exceeded: { status: 422, title: "SQL exceeded a limit", retryable: false }
  sql_busy: { status: 429, title: "Too many SQL statements or filters", retryable: true }
  sql_unavailable: { status: 503, title: "SQL worker unavailable", retryable: true }
  inbox_not_found: { status: 404, title: "Inbox not found", retryable: false }
  invalid_signature: { status: 401, title: "Webhook sender not verified", retryable: false }
  query_not_found: { status: 404, title: "Query not found", retryable: false }
  view_not_found: { status: 404, title: "View not found", retryable: false }
  row_not_found: { status: 404, title: "Row not found", retryable: false }
  view_stopped: { status: 409, title: "View is paused or has failed", retryable: false }
  row_recomputed: { status: 409, title: "Row is computed from stored inputs", retryable: false }
  force_required: { status: 409, title: "Request would lose or duplicate data", retryable: false }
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
  feature_unsupported: { status: 409, title: "Not all nodes support the feature", retryable: false }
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
  storage_unavailable: { status: 503, title: "Storage unavailable", retryable: true }
  storage_failed: { status: 500, title: "Storage failure", retryable: true }
  damaged: { status: 500, title: "Stored data is corrupt", retryable: false }
  partly_applied: { status: 503, title: "Batch was only partially appended", retryable: true }
  internal: { status: 500, title: "Internal server error", retryable: false }
