// The records on screen: one page from the server, which then follows the stream if it reaches the tail.
import { ApiError, call, path } from "../core/api.js";
import { childController, sleep, whenActive } from "../core/connection.js";
import { follow } from "../core/live.js";

/** @typedef {import("./record-view.js").StoredRecord} StoredRecord */
/** @typedef {{records: StoredRecord[], older: string, newer: string, has_older: boolean, has_newer: boolean}} Page */
/** @typedef {{stream: string, shard: string | null, key: string | null}} Selection */

export const PAGE_SIZE = 50;
export const ROWS_MAX = 200;
const CHARACTERS_MAX = 8_000_000;
/** Above either rate, following every record would burden the server and the browser, and no user could read them. */
const LIVE_RECORDS_PER_SECOND_MAX = 300;
const LIVE_CHARACTERS_PER_SECOND_MAX = 2_000_000;
/** A request with a key scans a limited range, so one page may need several. */
const SCANS_PER_PAGE_MAX = 10;

/** @param {StoredRecord[]} records */
function characters(records) {
  return records.reduce((sum, record) => sum + (record.value?.text.length ?? record.value_base64?.length ?? 0), 0);
}

/**
 * Identifies a record within its stream.
 * @param {StoredRecord} record
 */
export function recordID({ shard, offset }) {
  return `${shard}/${offset}`;
}

/** @param {Selection} selection @param {import("../core/api.js").Query} position */
export function browseRequest({ stream, shard, key }, position) {
  return { path: path`/v1/streams/${stream}/records:browse`, query: { shard, key, ...position } };
}

/** @param {Selection} selection @param {import("../core/api.js").Query} position */
export function liveRequest({ stream, shard, key }, position) {
  const address = shard ? path`/v1/streams/${stream}/shards/${shard}/records` : path`/v1/streams/${stream}/records`;
  return { path: address, query: { key, ...position, live: "sse" } };
}

/**
 * Loads a page, with its records oldest first.
 * @param {Selection} selection
 * @param {{direction: string, from?: string | null, cursor?: string | null, limit: number}} position
 * @param {AbortSignal} signal
 * @returns {Promise<Page>}
 */
export async function loadPage(selection, position, signal) {
  const { direction, limit } = position;
  const isBackward = direction === "backward";
  /** @type {Page} */
  const page = await call(browseRequest(selection, position), signal);
  const isShort = () =>
    page.records.length < limit && characters(page.records) < 500_000 && (isBackward ? page.has_older : page.has_newer);
  for (let scans = 1; selection.key && scans < SCANS_PER_PAGE_MAX && isShort(); scans += 1) {
    const cursor = isBackward ? page.older : page.newer;
    /** @type {Page} */
    const more = await call(
      browseRequest(selection, { direction, cursor, limit: limit - page.records.length }),
      signal,
    );
    page.records.push(...more.records);
    Object.assign(
      page,
      isBackward ? { older: more.older, has_older: more.has_older } : { newer: more.newer, has_newer: more.has_newer },
    );
  }
  if (isBackward) page.records.reverse();
  return page;
}

/**
 * Invariant: the window holds every selected record between the cursors `older` and `newer`, unless it was trimmed.
 * Paging from either cursor therefore misses nothing. Sampling keeps this true by replacing the whole window.
 */
export class RecordWindow {
  /** @type {"history" | "connecting" | "live" | "reconnecting" | "sampling" | "paused" | "ended"} */
  state = "history";
  /** The number of records that were trimmed before the window could receive them. */
  trimmed = 0n;
  /**
   * The error that ended the following.
   * @type {unknown}
   */
  failure = null;
  hasOlder = false;
  newer = "";
  /**
   * Oldest first. Each chunk has the cursor before its first record.
   * @type {{records: StoredRecord[], older: string}[]}
   */
  #chunks = [];
  #following = new AbortController();
  #selection;
  #signal;
  #onChange;

  /**
   * @param {Selection} selection
   * @param {Page} page
   * @param {AbortSignal} signal
   * @param {() => void} onChange
   */
  constructor(selection, page, signal, onChange) {
    this.#selection = selection;
    this.#signal = signal;
    this.#onChange = onChange;
    this.#show(page);
  }

  get records() {
    return this.#chunks.flatMap(chunk => chunk.records);
  }

  get older() {
    return this.#chunks[0].older;
  }

  get isFollowing() {
    return !["history", "paused", "ended"].includes(this.state);
  }

  pause() {
    this.#following.abort();
    this.state = "paused";
  }

  /** Follows the stream from the end of the window, and samples it while it is too fast. */
  async resume() {
    this.#following.abort();
    const { signal } = (this.#following = childController(this.#signal));
    [this.state, this.failure] = ["connecting", null];
    try {
      while (await this.#followAll(signal)) await this.#sample(signal);
    } catch (error) {
      if (!signal.aborted) this.failure = error;
    }
    if (!signal.aborted) this.#setState("ended");
  }

  /** @param {RecordWindow["state"]} state */
  #setState(state) {
    this.state = state;
    this.#onChange();
  }

  /** @param {Page} page */
  #show({ records, older, newer, has_older: hasOlder }) {
    [this.#chunks, this.newer, this.hasOlder] = [[{ records, older }], newer, hasOlder];
  }

  /** @param {StoredRecord[]} records */
  #add(records) {
    this.#chunks.push({ records, older: this.newer });
    while (this.#chunks.length > 1 && (this.records.length > ROWS_MAX || characters(this.records) > CHARACTERS_MAX)) {
      if (this.#chunks.shift()?.records.length) this.hasOlder = true;
    }
  }

  /**
   * Returns true if it stopped because records arrive too fast.
   * @param {AbortSignal} signal
   */
  async #followAll(signal) {
    const reading = childController(signal);
    let second = { start: 0, records: 0, characters: 0 };
    await follow(liveRequest(this.#selection, { cursor: this.newer, batch: true }), reading.signal, {
      onState: state => this.#setState(state),
      onEvent: (name, data, id) => {
        if (name === "batch") {
          if (performance.now() - second.start > 1000) second = { start: performance.now(), records: 0, characters: 0 };
          second.records += data.length;
          second.characters += characters(data);
          const isTooFast =
            second.records > LIVE_RECORDS_PER_SECOND_MAX || second.characters > LIVE_CHARACTERS_PER_SECOND_MAX;
          if (isTooFast || data.length > ROWS_MAX) return reading.abort();
          this.#add(data);
        }
        if (name === "gap") this.trimmed += BigInt(data.to) - BigInt(data.from);
        if (id && name !== "end") this.newer = id;
        this.#onChange();
      },
    });
    const wasTooFast = reading.signal.aborted && !signal.aborted;
    reading.abort();
    return wasTooFast;
  }

  /**
   * Shows the newest page once per second, until two pages overlap.
   * @param {AbortSignal} signal
   */
  async #sample(signal) {
    while (!signal.aborted) {
      try {
        const page = await loadPage(this.#selection, { direction: "backward", limit: PAGE_SIZE }, signal);
        if (signal.aborted) return;
        const known = new Set(this.records.map(recordID));
        this.#show(page);
        this.#setState("sampling");
        if (page.records.length === 0 || page.records.some(record => known.has(recordID(record)))) return;
      } catch (error) {
        if (!(error instanceof ApiError && error.isTransient)) throw error;
        this.#setState("reconnecting");
      }
      await sleep(1000, signal);
      await whenActive(signal);
    }
  }
}
