// The records on screen: one page from the server, which then follows the stream if it reaches the tail.
import { ApiError, call, path } from "../core/api.js";
import { childController, sleep, whenActive } from "../core/connection.js";
import { follow } from "../core/live.js";
import { FilterReport } from "./filter-report.js";

/** @typedef {import("./record-view.js").StoredRecord} StoredRecord */
/**
 * @typedef {object} Page
 * @property {StoredRecord[]} records
 * @property {import("./filter-report.js").SkippedRecord[]} [skipped]
 * @property {string[]} [warnings]
 * @property {string} scanned_records
 * @property {string} remaining_records
 * @property {string} older
 * @property {string} newer
 * @property {boolean} has_older
 * @property {boolean} has_newer
 */
/** @typedef {{stream: string} & Record<"shard" | "key" | "where" | "select", string | null>} Selection */

export const PAGE_SIZE = 50;
export const ROWS_MAX = 200;
const CHARACTERS_MAX = 8_000_000;
/** A page of large records is complete at this size. */
const SCAN_CHARACTERS_MAX = 500_000;
/** Above either rate, following every record would burden the server and the browser, and no user could read them. */
const LIVE_RECORDS_PER_SECOND_MAX = 300;
const LIVE_CHARACTERS_PER_SECOND_MAX = 2_000_000;

/** @param {StoredRecord[]} records */
function characters(records) {
  return records.reduce((sum, record) => sum + (record.value?.text.length ?? record.value_base64?.length ?? 0), 0);
}

/**
 * Identifies a record within its stream.
 * @param {{shard: number, offset: string}} record
 */
export function recordID({ shard, offset }) {
  return `${shard}/${offset}`;
}

/** @param {Selection} selection @param {import("../core/api.js").Query} position */
export function browseRequest({ stream, ...filters }, position) {
  return { path: path`/v1/streams/${stream}/records:browse`, query: { ...filters, ...position } };
}

/** @param {Selection} selection @param {import("../core/api.js").Query} position */
export function liveRequest({ stream, shard, ...filters }, position) {
  const address = shard ? path`/v1/streams/${stream}/shards/${shard}/records` : path`/v1/streams/${stream}/records`;
  return { path: address, query: { ...filters, ...position, live: "sse" } };
}

/**
 * Loads a page, with its records oldest first.
 * @param {Selection} selection
 * @param {{direction: string, from?: string | null, cursor?: string | null, limit: number}} position
 * @param {AbortSignal} signal
 * @returns {Promise<Page>}
 */
export async function loadPage(selection, position, signal) {
  /** @type {Page} */
  const page = await call(browseRequest(selection, position), signal);
  if (position.direction === "backward") page.records.reverse();
  return page;
}

/**
 * Invariant: the window holds every selected record between the cursors `older` and `newer`, unless it was trimmed.
 * Paging from either cursor therefore misses nothing. Sampling keeps this true by replacing the whole window.
 */
export class RecordWindow {
  /**
   * @type {"history" | "scanning" | "connecting" | "live" | "reconnecting" | "sampling" | "paused" | "ended"
   *   | "closed"}
   */
  state = "history";
  /** The number of records that were trimmed before the window could receive them. */
  trimmed = 0n;
  /**
   * The error that ended the scan or the following.
   * @type {unknown}
   */
  failure = null;
  hasOlder = false;
  hasNewer = false;
  report = new FilterReport();
  /** The numbers of records that `scan` has passed and has not reached, and whether it ended before the page was full. */
  progress = { scanned: 0n, remaining: 0n, wasStopped: false };
  newer = "";
  /**
   * Oldest first. Each chunk has the cursor before its first record.
   * @type {{records: StoredRecord[], older: string}[]}
   */
  #chunks = [];
  #following = new AbortController();
  /** Whether the live read has reached the end of a closed stream. */
  #isClosed = false;
  #scanning = new AbortController();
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
    this.#count(page);
  }

  get records() {
    return this.#chunks.flatMap(chunk => chunk.records);
  }

  get older() {
    return this.#chunks[0].older;
  }

  get isFollowing() {
    return !["history", "scanning", "paused", "ended", "closed"].includes(this.state);
  }

  /**
   * Loads more until the window has `limit` records or reaches an end of the stream. One request scans a limited range,
   * so a selective filter can need many. Must be called before following.
   * @param {{direction: string, limit: number}} position
   */
  async scan({ direction, limit }) {
    const { signal } = (this.#scanning = childController(this.#signal));
    const isBackward = direction === "backward";
    const isShort = () =>
      this.records.length < limit && characters(this.records) < SCAN_CHARACTERS_MAX && this.progress.remaining > 0n;
    while (isShort() && !signal.aborted && !this.failure) {
      this.#setState("scanning");
      try {
        const position = {
          direction,
          cursor: isBackward ? this.older : this.newer,
          limit: limit - this.records.length,
        };
        const page = await loadPage(this.#selection, position, signal);
        const { records, older, newer, hasOlder, hasNewer } = this;
        this.#show(
          isBackward
            ? { ...page, records: [...page.records, ...records], newer, has_newer: hasNewer }
            : { ...page, records: [...records, ...page.records], older, has_older: hasOlder },
        );
        this.#count(page);
      } catch (error) {
        if (error instanceof ApiError && error.isTransient && error.code !== "damaged") await sleep(1000, signal);
        else if (!signal.aborted) this.failure = error;
      }
      await whenActive(signal);
    }
    this.progress.wasStopped = isShort();
    this.#scanning.abort();
    this.#setState("history");
  }

  stopScan() {
    this.#scanning.abort();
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
    if (!signal.aborted) this.#setState(this.#isClosed ? "closed" : "ended");
  }

  /** @param {RecordWindow["state"]} state */
  #setState(state) {
    this.state = state;
    this.#onChange();
  }

  /** @param {Page} page */
  #show({ records, older, newer, has_older: hasOlder, has_newer: hasNewer }) {
    [this.#chunks, this.newer, this.hasOlder, this.hasNewer] = [[{ records, older }], newer, hasOlder, hasNewer];
  }

  /** @param {Page} page */
  #count(page) {
    this.report.addPage(page);
    this.progress.scanned += BigInt(page.scanned_records);
    this.progress.remaining = BigInt(page.remaining_records);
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
        if (name === "batch" || name === "skipped") {
          if (performance.now() - second.start > 1000) second = { start: performance.now(), records: 0, characters: 0 };
          const records = name === "batch" ? data : [];
          second.records += records.length || 1;
          second.characters += characters(records);
          const isTooFast =
            second.records > LIVE_RECORDS_PER_SECOND_MAX || second.characters > LIVE_CHARACTERS_PER_SECOND_MAX;
          if (isTooFast || records.length > ROWS_MAX) return reading.abort();
          if (name === "batch") this.#add(records);
          else this.report.skip(data);
        }
        if (name === "warning") this.report.warn(data.message);
        if (name === "gap") this.trimmed += BigInt(data.to) - BigInt(data.from);
        if (name === "end") this.#isClosed = data.reason === "closed";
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
    let known = new Set(this.records.map(recordID));
    while (!signal.aborted) {
      try {
        const page = await loadPage(this.#selection, { direction: "backward", limit: PAGE_SIZE }, signal);
        if (signal.aborted) return;
        const { records, skipped = [] } = page;
        const ids = [...records, ...skipped].map(recordID);
        for (const record of skipped) if (!known.has(recordID(record))) this.report.skip(record);
        this.#show(page);
        this.#setState("sampling");
        if (ids.length === 0 || ids.some(id => known.has(id))) return;
        known = new Set(ids);
      } catch (error) {
        if (!(error instanceof ApiError && error.isTransient)) throw error;
        this.#setState("reconnecting");
      }
      await sleep(1000, signal);
      await whenActive(signal);
    }
  }
}
