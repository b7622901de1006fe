/**
 * Like `JSON.parse`, but returns an integer beyond 2^53 - 1 as a `bigint`, and an overflow as a `RawNumber`.
 * @param {string} text
 * @returns {any}
 */
export function parseJson(text: string): any;
/**
 * Like `JSON.stringify`, but writes `bigint` and `RawNumber` exactly.
 * @param {unknown} value
 * @throws {TypeError} For values that `JSON.stringify` would silently replace, such as `NaN` or a `Map`.
 */
export function stringifyJson(value: unknown): string;
/**
 * Follows a stream without a token. Create the tickets with `session: true`, because each page is a request.
 * @template [T=any]
 * @param {TicketFunction} ticket
 * @param {Omit<ReadOptions, "shard"> & Omit<ConnectionOptions, "retryForMs">} options
 * @returns {Reader<T>}
 */
export function follow<T = any>(ticket: TicketFunction, { timeoutMs, liveConnections, onWarning, ...options }?: Omit<ReadOptions, "shard"> & Omit<ConnectionOptions, "retryForMs">): Reader<T>;
/**
 * Returns a live copy of the rows that a ticket permits. It needs no token.
 * @template [T=any]
 * @param {TicketFunction} ticket
 * @param {Omit<ConnectionOptions, "retryForMs"> & RowFilter & {signal?: AbortSignal}} options The filter applies in
 *   addition to the ticket's condition. The signal closes the view.
 * @returns {LiveView<T>}
 */
export function liveView<T = any>(ticket: TicketFunction, { where, select, params, signal, ...options }?: Omit<ConnectionOptions, "retryForMs"> & RowFilter & {
    signal?: AbortSignal;
}): LiveView<T>;
/**
 * A verified webhook delivery. The signature covers `id` and `body`, but not the other properties.
 * @template [T=any]
 * @typedef {object} Webhook
 * @property {string} id Stays the same across retries. Store recent IDs to deduplicate deliveries.
 * @property {Uint8Array} body
 * @property {() => T} json Parses the body without rounding integers.
 * @property {number} delivery The attempt's number, starting at 1.
 * @property {string} [subscription]
 * @property {string} [key]
 */
/**
 * Verifies the signature and the timestamp of a webhook request.
 * @template [T=any]
 * @param {string | string[]} secret The subscription's secret, or several during a rotation.
 * @param {Headers | Record<string, string | string[] | undefined>} headers
 * @param {Uint8Array | ArrayBuffer | string} body The request body, exactly as it was received.
 * @param {{toleranceMs?: number}} options The limit for the timestamp's age. The default is five minutes.
 * @returns {Promise<Webhook<T>>}
 * @throws {WebhookVerificationError}
 */
export function verifyWebhook<T = any>(secret: string | string[], headers: Headers | Record<string, string | string[] | undefined>, body: Uint8Array | ArrayBuffer | string, { toleranceMs, ...unknown }?: {
    toleranceMs?: number;
}): Promise<Webhook<T>>;
/** @typedef {"no" | "maybe" | "yes"} Applied Whether a failed request took effect. */
/** The base class of this module's errors. Invalid arguments throw `TypeError` or `RangeError` instead. */
export class MillraceError extends Error {
    /** @param {string} code @param {string} message @param {{applied?: Applied, cause?: unknown}} details */
    constructor(code: string, message: string, { applied, ...options }?: {
        applied?: Applied;
        cause?: unknown;
    });
    /** The machine-readable error code. openapi.yaml lists the codes that the server returns. */
    code: string;
    /** Whether the request took effect. */
    applied: Applied;
}
/** No server responded in time, or the connection broke. */
export class Unreachable extends MillraceError {
}
/** The `token` or `ticket` function failed or returned an invalid value. */
export class CredentialError extends MillraceError {
}
/** A webhook's signature or timestamp is invalid. Respond with 401. */
export class WebhookVerificationError extends MillraceError {
}
/** An error response (an RFC 9457 problem). */
export class Problem extends MillraceError {
    /** @param {Record<string, any>} document @param {number} [retryAfterMs] */
    constructor(document: Record<string, any>, retryAfterMs?: number | undefined);
    /** The complete response body. */
    document: Record<string, any>;
    status: number;
    /** Whether the same request may succeed later. The client has already made all the retries that it could. */
    retryable: boolean;
    /** The ID that identifies the request in the server's log. */
    requestId: string;
    retryAfterMs: number | undefined;
}
/** The request is invalid (such as 400, 413 or 422). */
export class BadRequest extends Problem {
}
/** The token or ticket is missing, invalid, revoked or expired (401). */
export class Unauthenticated extends Problem {
}
/** The token does not permit this request (403). */
export class Forbidden extends Problem {
}
/** The resource does not exist (404). */
export class NotFound extends Problem {
}
/** The request conflicts with the state of the resource (409 or 412). */
export class Conflict extends Problem {
}
/** The records at the reader's position were deleted by retention or a trim. */
export class Trimmed extends Problem {
}
/** The cursor or subscription belongs to a stream that was deleted. */
export class StreamReplaced extends Problem {
}
/** A rate limit or quota was exceeded (429). */
export class RateLimited extends Problem {
}
/** The server failed or was unavailable (5xx). */
export class ServerError extends Problem {
}
/** A JSON number that is too large for a double, such as 1e999. */
export class RawNumber {
    /** @param {string} text */
    constructor(text: string);
    /** @readonly */
    readonly text: string;
    toString(): string;
}
/**
 * @typedef {object} ProducerOptions
 * @property {number} [batchRecords] The maximum number of records in a request. The default is 1,000.
 * @property {number} [batchBytes] The maximum size of a request with several records. The default is 1 MiB.
 * @property {number} [lingerMs] How long a batch waits for more records. The default is 5.
 * @property {number} [bufferBytes] `append` waits while more than this is buffered. The default is 32 MiB.
 * @property {number} [giveUpAfterMs] How long after `append` a record is still retried. By default there is no limit.
 * @property {(error: MillraceError, record: NewRecord) => void} [onError] Called for each record that fails.
 * @property {AbortSignal} [signal] Closes the producer at once, and fails its buffered records.
 */
/** @typedef {{text: string, bytes: number, acceptedAt: number, result: Deferred, isWatched: boolean}} BufferedRecord */
/** Appends records in batches, each exactly once and in order. Create it with `Client.producer`. */
export class Producer {
    /**
     * @param {Transport} transport
     * @param {string} stream
     * @param {ProducerOptions} options
     * @param {() => void} onClose
     */
    constructor(transport: Transport, stream: string, options: ProducerOptions, onClose: () => void);
    /**
     * Adds a record to the buffer, and waits while the buffer is full. To wait until the record is durable, also await
     * `stored`, whose result describes the record's whole batch. If earlier records have failed, and the application has
     * neither set `onError` nor accessed their `stored`, throws the code `records_lost` instead of adding the record.
     * @param {unknown} value
     * @param {RecordOptions} options
     * @returns {Promise<{stored: Promise<Appended>}>}
     */
    append(value: unknown, options?: RecordOptions): Promise<{
        stored: Promise<Appended>;
    }>;
    /**
     * Waits for all records appended so far, and throws the first error since the last flush.
     * @param {{signal?: AbortSignal}} options The signal ends only the wait.
     */
    flush({ signal }?: {
        signal?: AbortSignal;
    }): Promise<void>;
    /**
     * Flushes and closes the producer.
     * @param {{signal?: AbortSignal}} options The signal fails the records that are not stored yet.
     */
    close({ signal }?: {
        signal?: AbortSignal;
    }): Promise<void>;
    #private;
}
/**
 * @typedef {object} ReadOptions
 * @property {string | number | bigint} [from] `earliest`, `tail`, `@TIME`, -N for the last N records of each shard, or
 *   an offset if `shard` is set. The default is `earliest` for `read`, and `tail` for `follow`.
 * @property {string} [cursor] The `cursor` of an earlier reader with the same filter. Overrides `from`.
 * @property {number} [shard] Reads only this shard.
 * @property {string} [key] Returns only the records with this key.
 * @property {string} [where] A SQL condition, such as `total > 100`.
 * @property {string} [select] SQL expressions, whose results replace each value.
 * @property {number} [pageSize] The maximum number of records per response. The default is 1,000.
 * @property {boolean} [skipGaps] Whether to skip trimmed records with a warning, instead of throwing `Trimmed`.
 * @property {AbortSignal} [signal] Makes the iteration throw the signal's reason.
 */
/**
 * An async iterable of records, which are ordered within each shard. Create it with `Client.read` or `Client.follow`.
 * @template [T=any]
 */
export class Reader<T = any> {
    /** @param {Transport} transport @param {string} path @param {boolean} isLive @param {ReadOptions} options */
    constructor(transport: Transport, path: string, isLive: boolean, options: ReadOptions);
    /** The position after the last record returned, or undefined before the first response. */
    get cursor(): string | undefined;
    /** @returns {AsyncGenerator<StreamRecord<T>, void>} */
    [Symbol.asyncIterator](): AsyncGenerator<StreamRecord<T>, void>;
    #private;
}
/**
 * Receives the messages of a subscription, either with `run` or with `for await`, and only once. Create it with
 * `Client.consumer`. It stops by itself when its stream is closed and all records are settled.
 * @template [T=any]
 */
export class Consumer<T = any> {
    /**
     * @param {Transport} transport
     * @param {string} subscription
     * @param {ConsumerOptions} options
     * @param {() => void} onClose
     */
    constructor(transport: Transport, subscription: string, { name, prefetch, keepForMs, signal, ...unknown }: ConsumerOptions, onClose: () => void);
    /**
     * Calls `handler` for each message until the consumer stops. A message is acknowledged when the handler returns, and
     * redelivered if it throws, unless the handler has settled it.
     * @param {(message: Message<T>) => unknown} handler
     * @param {{parallel?: number}} options How many handlers run at once, within the subscription's ordering.
     */
    run(handler: (message: Message<T>) => unknown, { parallel, ...unknown }?: {
        parallel?: number;
    }): Promise<void>;
    /** Lets running handlers finish, and releases all other messages. `run` or the loop then ends. */
    stop(): void;
    /** Stops the consumer, and waits until `run` or the loop has ended. Inside either, use `stop` instead. */
    close(): Promise<void>;
    /**
     * Yields messages, which the loop must settle. Those that are unsettled when it ends are redelivered.
     * @returns {AsyncGenerator<Message<T>, void>}
     */
    [Symbol.asyncIterator](): AsyncGenerator<Message<T>, void>;
    #private;
}
/**
 * The state of a live view. A snapshot never changes, and `rows` stays the same object until a row changes.
 *
 * `status` is `loading` until all rows have arrived, and then `live`. It is `stale` while the rows may be out of date,
 * and `failed` after an error that a retry cannot fix. `message` gives the reason for these two.
 * @template [T=any]
 * @typedef {object} ViewSnapshot
 * @property {ReadonlyMap<string, T>} rows The rows by key, in no particular order.
 * @property {"loading" | "live" | "stale" | "failed"} status
 * @property {string} [message]
 * @property {Error} [error] The error that ended the last connection, until the next one opens.
 */
/**
 * A local copy of a view's rows, which is connected while it has subscribers. Create it with `liveView` or
 * `Client.liveView`.
 * @template [T=any]
 */
export class LiveView<T = any> {
    /** @param {Transport} transport @param {string} path @param {AbortSignal} [signal] @param {RowFilter} [filter] */
    constructor(transport: Transport, path: string, signal?: AbortSignal | undefined, filter?: RowFilter | undefined);
    /**
     * Returns the current state, which is the same object until something changes.
     * @type {() => ViewSnapshot<T>}
     */
    getSnapshot: () => ViewSnapshot<T>;
    /**
     * Calls `listener` at once and after changes, until the returned function is called.
     * @type {(listener: (snapshot: ViewSnapshot<T>) => void) => () => void}
     */
    subscribe: (listener: (snapshot: ViewSnapshot<T>) => void) => () => void;
    #private;
}
/**
 * @typedef {ConnectionOptions & {token?: string | (() => string | Promise<string>)}} ClientOptions A `token` function
 *   is called before the first request, and again when the server rejects its last result.
 */
/**
 * @typedef {object} AppendOptions
 * @property {string} [idempotencyKey] Also deduplicates your own repeated calls, for ten minutes to a day.
 * @property {boolean} [create] Whether to create the stream if it is missing.
 * @property {boolean} [close] Whether to close the stream atomically with this append.
 * @property {AbortSignal} [signal] An aborted append may still be stored.
 */
/** @typedef {Record<string, unknown> | unknown[]} SqlParameters An object for `:name`, or an array for `?`. */
/**
 * @typedef {object} SqlOptions
 * @property {boolean} [fresh] By default, the statement waits until its views and tables include all earlier appends.
 *   False reads their last stored rows at once.
 * @property {number} [timeoutMs] How long each attempt waits for data. The default is a minute.
 * @property {AbortSignal} [signal] Cancels the statement.
 */
/**
 * @typedef {object} TicketOptions
 * @property {string} [where] A SQL condition that restricts the holder to the matching records or rows.
 * @property {Record<string, unknown>} [params] The values for `:name` in `where`.
 * @property {string} [ttl] The time within which the ticket must first be used, such as `60s`.
 * @property {boolean} [session] Allows any number of requests within `ttl`, which can then be up to `24h`.
 * @property {string} [publicUrl] The server's URL as the browser sees it, if that differs from the client's.
 * @property {AbortSignal} [signal]
 */
/**
 * @typedef {{stream: string} | {view: string, key?: unknown} | {sql: string, params?: SqlParameters}} TicketTarget
 *   Without the property `key` or the option `where`, a view's ticket permits all rows.
 */
/** A client for one server, or for several nodes of a cluster, between which it fails over. */
export class Client {
    /** @param {string | string[]} [urls] @param {ClientOptions} options */
    constructor(urls?: string | string[] | undefined, { token, ...options }?: ClientOptions);
    /**
     * Appends one record, and resolves when it is durable. Retries store no duplicates.
     * @param {string} stream
     * @param {unknown} value
     * @param {RecordOptions & AppendOptions} options
     */
    append(stream: string, value: unknown, { key, headers, contentType, ...options }?: RecordOptions & AppendOptions): Promise<Appended>;
    /**
     * Appends several records in one request. Records in the same shard become visible atomically.
     * @param {string} stream
     * @param {NewRecord[]} records
     * @param {AppendOptions} options
     * @returns {Promise<Appended>}
     */
    appendMany(stream: string, records: NewRecord[], { idempotencyKey, create, close, signal, ...unknown }?: AppendOptions): Promise<Appended>;
    /**
     * Creates a producer that appends in batches.
     * @param {string} stream
     * @param {ProducerOptions} options
     * @returns {Producer}
     */
    producer(stream: string, options?: ProducerOptions): Producer;
    /**
     * Reads records up to the current end of the stream.
     * @template [T=any]
     * @param {string} stream
     * @param {ReadOptions} options
     * @returns {Reader<T>}
     */
    read<T = any>(stream: string, { shard, ...options }?: ReadOptions): Reader<T>;
    /**
     * Like `read`, but waits for new records until the stream is closed, and keeps retrying during outages.
     * @template [T=any]
     * @param {string} stream
     * @param {ReadOptions} options
     * @returns {Reader<T>}
     */
    follow<T_1 = any>(stream: string, { shard, ...options }?: ReadOptions): Reader<T_1>;
    /**
     * Creates a consumer of a subscription, which keeps retrying during outages.
     * @template [T=any]
     * @param {string} subscription
     * @param {ConsumerOptions} options
     * @returns {Consumer<T>}
     */
    consumer<T_2 = any>(subscription: string, options?: ConsumerOptions): Consumer<T_2>;
    /**
     * Returns a live copy of a view's rows, or of the row with `key`.
     * @template [T=any]
     * @param {string} view
     * @param {RowFilter & {key?: unknown, signal?: AbortSignal}} options
     * @returns {LiveView<T>}
     */
    liveView<T_3 = any>(view: string, { key, where, select, params, signal, ...unknown }?: RowFilter & {
        key?: unknown;
        signal?: AbortSignal | undefined;
    }): LiveView<T_3>;
    /**
     * Returns one row of a view, or undefined. Warns if the view has stopped.
     * @template [T=any]
     * @param {string} view
     * @param {unknown} key The row's `GROUP BY` value, or an array if there are several terms or none.
     * @param {{fresh?: boolean, signal?: AbortSignal}} options By default, the read waits until the view includes all
     *   earlier appends, and fails if the view cannot catch up. `fresh: false` reads the last stored row at once.
     * @returns {Promise<T | undefined>}
     */
    getRow<T_4 = any>(view: string, key: unknown, { fresh, signal, ...unknown }?: {
        fresh?: boolean | undefined;
        signal?: AbortSignal | undefined;
    }): Promise<T_4 | undefined>;
    /**
     * Runs a `SELECT`. For more than 10,000 rows or 32 MiB, use `streamSql`.
     * @template [T=any]
     * @param {string} statement
     * @param {SqlParameters} [params]
     * @param {SqlOptions} options
     * @returns {Promise<{columns: string[], rows: T[], warnings: string[]}>}
     */
    sql<T_5 = any>(statement: string, params?: SqlParameters | undefined, options?: SqlOptions): Promise<{
        columns: string[];
        rows: T_5[];
        warnings: string[];
    }>;
    /**
     * Yields any number of rows. Leaving the loop cancels the statement. If the connection breaks, the loop throws
     * `Unreachable` with the code `incomplete_result`, because a retry would repeat rows.
     * @template [T=any]
     * @param {string} statement
     * @param {SqlParameters} [params]
     * @param {SqlOptions} options
     * @returns {AsyncGenerator<T, void>}
     */
    streamSql<T_6 = any>(statement: string, params?: SqlParameters | undefined, options?: SqlOptions): AsyncGenerator<T_6, void, any>;
    /**
     * Returns a URL with which a browser can read without a token. Pass it to `liveView`, `follow` or `fetch`.
     * @param {TicketTarget} target
     * @param {TicketOptions} options
     * @returns {Promise<string>}
     */
    createTicket(target: TicketTarget, { publicUrl, signal, ...settings }?: TicketOptions): Promise<string>;
    /**
     * Creates a stream, unless it exists with the same settings.
     * @param {string} stream
     * @param {Record<string, unknown>} [settings] The API's fields, such as `shards`.
     * @param {{signal?: AbortSignal}} options
     */
    createStream(stream: string, settings?: Record<string, unknown> | undefined, options?: {
        signal?: AbortSignal;
    }): Promise<any>;
    /**
     * Creates a subscription, unless it exists with the same settings.
     * @param {string} subscription
     * @param {{stream: string} & Record<string, unknown>} settings The API's fields.
     * @param {{signal?: AbortSignal}} options
     */
    createSubscription(subscription: string, settings: {
        stream: string;
    } & Record<string, unknown>, options?: {
        signal?: AbortSignal;
    }): Promise<any>;
    /**
     * Creates a view, unless it exists with the same settings.
     * @param {string} view
     * @param {{sql: string} & Record<string, unknown>} settings The API's fields.
     * @param {{signal?: AbortSignal}} options
     */
    createView(view: string, settings: {
        sql: string;
    } & Record<string, unknown>, options?: {
        signal?: AbortSignal;
    }): Promise<any>;
    /**
     * Sends any JSON request from openapi.yaml, with the same retries and errors as the other methods.
     * @param {string} method
     * @param {string} path
     * @param {unknown} [body]
     * @param {{once?: boolean, signal?: AbortSignal}} options `once` prevents a retry after an attempt whose outcome is
     *   unknown. Set it for a request that is not idempotent.
     * @returns {Promise<any>}
     */
    call(method: string, path: string, body?: unknown, { once, signal, ...unknown }?: {
        once?: boolean;
        signal?: AbortSignal;
    }): Promise<any>;
    /**
     * Closes the consumers, flushes the producers, and then ends all other requests. Throws if a record has failed.
     * @param {{signal?: AbortSignal}} options The signal ends the wait, and fails the records that are not stored yet.
     */
    close({ signal }?: {
        signal?: AbortSignal;
    }): Promise<void>;
    #private;
}
export type RowFilter = {
    /**
     * A SQL condition, such as `total > :limit`. A row that stops matching is removed.
     */
    where?: string | undefined;
    /**
     * SQL expressions, whose results replace each row.
     */
    select?: string | undefined;
    /**
     * The values for `:name` in `where` and `select`.
     */
    params?: Record<string, unknown> | undefined;
};
export type Deferred = {
    promise: Promise<any>;
    resolve: (value: any) => void;
    reject: (error: unknown) => void;
};
export type StreamRecord<T = any> = {
    shard: number;
    /**
     * A decimal string.
     */
    offset: string;
    /**
     * The time of the append, in RFC 3339 format.
     */
    timestamp: string;
    key?: string | undefined;
    headers?: Record<string, string> | undefined;
    /**
     * The JSON value, or a `Uint8Array` if the record has a `contentType`.
     */
    value: T;
    contentType?: string | undefined;
};
/**
 * Returns the URL of a new ticket, or a
 *   response with that URL as its body. It is called again when the ticket has expired.
 */
export type TicketFunction = () => string | Response | Promise<string | Response>;
/**
 * A verified webhook delivery. The signature covers `id` and `body`, but not the other properties.
 */
export type Webhook<T = any> = {
    /**
     * Stays the same across retries. Store recent IDs to deduplicate deliveries.
     */
    id: string;
    body: Uint8Array;
    /**
     * Parses the body without rounding integers.
     */
    json: () => T;
    /**
     * The attempt's number, starting at 1.
     */
    delivery: number;
    subscription?: string | undefined;
    key?: string | undefined;
};
/**
 * Whether a failed request took effect.
 */
export type Applied = "no" | "maybe" | "yes";
export type Signals = (AbortSignal | undefined)[];
export type ConnectionOptions = {
    /**
     * The timeout of each attempt of a request. The default is 10 seconds.
     */
    timeoutMs?: number | undefined;
    /**
     * How long a call retries while servers are unavailable. The default is a minute.
     */
    retryForMs?: number | undefined;
    /**
     * How many connections the live views and followers of a server may use. The
     * default is 4 in a browser with HTTP/1.1, and otherwise unlimited.
     */
    liveConnections?: number | undefined;
    /**
     * Receives outages, skipped records and failures of background work.
     * The default is `console.warn`.
     */
    onWarning?: ((message: string) => void) | undefined;
};
export type RequestPlan = {
    method?: string | undefined;
    /**
     * Ignored with a ticket, which contains its path.
     */
    path: string;
    query?: ((credential: string, waitMs: number) => Record<string, unknown>) | undefined;
    body?: BodyInit | undefined;
    headers?: Record<string, string> | undefined;
    signal?: AbortSignal | undefined;
    /**
     * Whether the request must not be repeated after an attempt with an unknown outcome.
     */
    once?: boolean | undefined;
    /**
     * The duration of a long poll.
     */
    waitMs?: number | undefined;
    timeoutMs?: number | undefined;
    /**
     * Set by background work, which also retries a failing credential function.
     */
    retryForMs?: number | undefined;
    /**
     * How long after an attempt with an unknown outcome a retry is still safe.
     */
    deduplicatedForMs?: number | undefined;
    /**
     * Whether the request counts towards `liveConnections`.
     */
    isLive?: boolean | undefined;
    /**
     * See `ConnectionPool.acquire`.
     */
    onDelay?: (() => void) | undefined;
};
export type RecordOptions = {
    /**
     * Records with the same key go to the same shard and stay in order.
     */
    key?: string | undefined;
    headers?: Record<string, string> | undefined;
    /**
     * The media type of a `Uint8Array` value.
     */
    contentType?: string | undefined;
};
/**
 * A `Uint8Array` is stored as bytes, not as JSON.
 */
export type NewRecord = RecordOptions & {
    value: unknown;
};
/**
 * The result of an append request. Offsets are decimal strings, and `end` is exclusive.
 */
export type Appended = {
    appended: number;
    /**
     * Whether an earlier attempt had already stored the records.
     */
    duplicate: boolean;
    ranges: {
        shard: number;
        start: string;
        end: string;
    }[];
};
export type ProducerOptions = {
    /**
     * The maximum number of records in a request. The default is 1,000.
     */
    batchRecords?: number | undefined;
    /**
     * The maximum size of a request with several records. The default is 1 MiB.
     */
    batchBytes?: number | undefined;
    /**
     * How long a batch waits for more records. The default is 5.
     */
    lingerMs?: number | undefined;
    /**
     * `append` waits while more than this is buffered. The default is 32 MiB.
     */
    bufferBytes?: number | undefined;
    /**
     * How long after `append` a record is still retried. By default there is no limit.
     */
    giveUpAfterMs?: number | undefined;
    /**
     * Called for each record that fails.
     */
    onError?: ((error: MillraceError, record: NewRecord) => void) | undefined;
    /**
     * Closes the producer at once, and fails its buffered records.
     */
    signal?: AbortSignal | undefined;
};
export type BufferedRecord = {
    text: string;
    bytes: number;
    acceptedAt: number;
    result: Deferred;
    isWatched: boolean;
};
export type ReadOptions = {
    /**
     * `earliest`, `tail`, `@TIME`, -N for the last N records of each shard, or
     * an offset if `shard` is set. The default is `earliest` for `read`, and `tail` for `follow`.
     */
    from?: string | number | bigint | undefined;
    /**
     * The `cursor` of an earlier reader with the same filter. Overrides `from`.
     */
    cursor?: string | undefined;
    /**
     * Reads only this shard.
     */
    shard?: number | undefined;
    /**
     * Returns only the records with this key.
     */
    key?: string | undefined;
    /**
     * A SQL condition, such as `total > 100`.
     */
    where?: string | undefined;
    /**
     * SQL expressions, whose results replace each value.
     */
    select?: string | undefined;
    /**
     * The maximum number of records per response. The default is 1,000.
     */
    pageSize?: number | undefined;
    /**
     * Whether to skip trimmed records with a warning, instead of throwing `Trimmed`.
     */
    skipGaps?: boolean | undefined;
    /**
     * Makes the iteration throw the signal's reason.
     */
    signal?: AbortSignal | undefined;
};
/**
 * A record that is leased to a consumer, which extends the lease until the message is settled. The three functions
 * resolve when the settlement is durable. They resolve to false if the delivery had already ended. A dead letter
 * has the `reason` of `term`, or of the `nak` of its last allowed delivery, cut to 255 characters in all.
 */
export type Message<T = any> = StreamRecord<T> & {
    delivery: number;
    ack: () => Promise<boolean>;
    nak: (options?: {
        delayMs?: number;
        reason?: string;
    }) => Promise<boolean>;
    term: (reason?: string) => Promise<boolean>;
};
export type ConsumerOptions = {
    /**
     * The name in the subscription's list of consumers.
     */
    name?: string | undefined;
    /**
     * The maximum number of unsettled messages. By default it adapts to the processing rate.
     */
    prefetch?: number | undefined;
    /**
     * How long the lease of an unsettled message is extended. The default is an hour.
     */
    keepForMs?: number | undefined;
    /**
     * Has the same effect as `stop`.
     */
    signal?: AbortSignal | undefined;
};
export type Lease = {
    id: string;
    /**
     * Messages of the same ordering group are handled one at a time.
     */
    group: string;
    message: Message;
    isStarted: boolean;
    receivedAt: number;
    extendAt: number;
    expiresAt: number;
};
export type Verb = "ack" | "nak" | "extend" | "term";
/**
 * The state of a live view. A snapshot never changes, and `rows` stays the same object until a row changes.
 *
 * `status` is `loading` until all rows have arrived, and then `live`. It is `stale` while the rows may be out of date,
 * and `failed` after an error that a retry cannot fix. `message` gives the reason for these two.
 */
export type ViewSnapshot<T = any> = {
    /**
     * The rows by key, in no particular order.
     */
    rows: ReadonlyMap<string, T>;
    status: "loading" | "live" | "stale" | "failed";
    message?: string | undefined;
    /**
     * The error that ended the last connection, until the next one opens.
     */
    error?: Error | undefined;
};
/**
 * A `token` function
 *   is called before the first request, and again when the server rejects its last result.
 */
export type ClientOptions = ConnectionOptions & {
    token?: string | (() => string | Promise<string>);
};
export type AppendOptions = {
    /**
     * Also deduplicates your own repeated calls, for ten minutes to a day.
     */
    idempotencyKey?: string | undefined;
    /**
     * Whether to create the stream if it is missing.
     */
    create?: boolean | undefined;
    /**
     * Whether to close the stream atomically with this append.
     */
    close?: boolean | undefined;
    /**
     * An aborted append may still be stored.
     */
    signal?: AbortSignal | undefined;
};
/**
 * An object for `:name`, or an array for `?`.
 */
export type SqlParameters = Record<string, unknown> | unknown[];
export type SqlOptions = {
    /**
     * By default, the statement waits until its views and tables include all earlier appends.
     * False reads their last stored rows at once.
     */
    fresh?: boolean | undefined;
    /**
     * How long each attempt waits for data. The default is a minute.
     */
    timeoutMs?: number | undefined;
    /**
     * Cancels the statement.
     */
    signal?: AbortSignal | undefined;
};
export type TicketOptions = {
    /**
     * A SQL condition that restricts the holder to the matching records or rows.
     */
    where?: string | undefined;
    /**
     * The values for `:name` in `where`.
     */
    params?: Record<string, unknown> | undefined;
    /**
     * The time within which the ticket must first be used, such as `60s`.
     */
    ttl?: string | undefined;
    /**
     * Allows any number of requests within `ttl`, which can then be up to `24h`.
     */
    session?: boolean | undefined;
    /**
     * The server's URL as the browser sees it, if that differs from the client's.
     */
    publicUrl?: string | undefined;
    signal?: AbortSignal | undefined;
};
/**
 * Without the property `key` or the option `where`, a view's ticket permits all rows.
 */
export type TicketTarget = {
    stream: string;
} | {
    view: string;
    key?: unknown;
} | {
    sql: string;
    params?: SqlParameters;
};
/**
 * @typedef {object} ConnectionOptions
 * @property {number} [timeoutMs] The timeout of each attempt of a request. The default is 10 seconds.
 * @property {number} [retryForMs] How long a call retries while servers are unavailable. The default is a minute.
 * @property {number} [liveConnections] How many connections the live views and followers of a server may use. The
 *   default is 4 in a browser with HTTP/1.1, and otherwise unlimited.
 * @property {(message: string) => void} [onWarning] Receives outages, skipped records and failures of background work.
 *   The default is `console.warn`.
 */
/**
 * @typedef {object} RequestPlan
 * @property {string} [method]
 * @property {string} path Ignored with a ticket, which contains its path.
 * @property {(credential: string, waitMs: number) => Record<string, unknown>} [query]
 * @property {BodyInit} [body]
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {boolean} [once] Whether the request must not be repeated after an attempt with an unknown outcome.
 * @property {number} [waitMs] The duration of a long poll.
 * @property {number} [timeoutMs]
 * @property {number} [retryForMs] Set by background work, which also retries a failing credential function.
 * @property {number} [deduplicatedForMs] How long after an attempt with an unknown outcome a retry is still safe.
 * @property {boolean} [isLive] Whether the request counts towards `liveConnections`.
 * @property {() => void} [onDelay] See `ConnectionPool.acquire`.
 */
/** Sends requests, and retries them with backoff, failover and renewed credentials. */
declare class Transport {
    /**
     * @param {string[]} urls The servers, or none if `credential` returns a ticket's URL.
     * @param {string | (() => unknown)} credential
     * @param {ConnectionOptions} options
     */
    constructor(urls: string[], credential: string | (() => unknown), options: ConnectionOptions);
    closing: AbortController;
    urls: string[];
    timeoutMs: number;
    retryForMs: number;
    canRenew: boolean;
    /** @param {string} message */
    warn(message: string): void;
    /**
     * Runs a callback whose failure must not interrupt background work.
     * @param {string} name
     * @param {Function} callback
     * @param {unknown[]} values
     */
    notify(name: string, callback: Function, ...values: unknown[]): Promise<void>;
    /**
     * Warns once per outage.
     * @param {Error} error
     */
    reportRetry(error: Error): void;
    /**
     * Returns the JSON body and the headers of a successful response.
     * @param {RequestPlan} plan
     */
    json(plan: RequestPlan): Promise<{
        body: any;
        headers: Headers;
    }>;
    /**
     * Returns a response with server-sent events as soon as it starts. The caller must close it.
     * @param {RequestPlan} plan
     */
    stream(plan: RequestPlan): Promise<Exchange>;
    /** Makes the next request call the token or ticket function again. */
    discardCredential(): void;
    #private;
}
/** One attempt of a request. It must be closed. */
declare class Exchange {
    /** @param {URL} url @param {number} idleMs The limit for each wait for the server. @param {Signals} signals */
    constructor(url: URL, idleMs: number, signals: Signals);
    status: number;
    headers: Headers;
    /** Whether another live read may take over this connection. */
    isPreemptible: boolean;
    wasPreempted: boolean;
    /** @type {ConnectionPool | undefined} */
    pool: ConnectionPool | undefined;
    idleMs: number;
    get signal(): AbortSignal;
    /** @param {URL} url @param {RequestInit} init */
    start(url: URL, init: RequestInit): Promise<void>;
    /** @param {string} type */
    hasType(type: string): boolean;
    text(): Promise<string>;
    /**
     * Yields server-sent events.
     * @returns {AsyncGenerator<{name: string, data: any, id?: string}, void>}
     */
    events(): AsyncGenerator<{
        name: string;
        data: any;
        id?: string;
    }, void>;
    /** @param {boolean} isPreemptible */
    setPreemptible(isPreemptible: boolean): void;
    close(): void;
    #private;
}
/**
 * Limits the live reads that are connected to one server. If there are more, they take turns, and each resumes where
 * it stopped. A browser's limit applies to all tabs together, so a hidden tab gives up its connections.
 */
declare class ConnectionPool {
    /** @param {URL} url */
    constructor(url: URL);
    limit: number;
    /**
     * Waits for a turn.
     * @param {Exchange} exchange
     * @param {() => void} [onDelay] Called if the wait will be long.
     */
    acquire(exchange: Exchange, onDelay?: (() => void) | undefined): Promise<void>;
    /** @param {Exchange} exchange */
    release(exchange: Exchange): void;
    balance(): void;
    #private;
}
export {};
