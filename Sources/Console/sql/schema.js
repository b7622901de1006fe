// Looks up the names of streams and the fields of their recent records, and caches them briefly.
import { call, path } from "../core/api.js";
import { can } from "../core/session.js";
import { fieldsOf, typeOf } from "../streams/fields.js";
import { SHARDS_TOGETHER_MAX } from "../streams/filter-form.js";

export const SAMPLE_RECORDS = 50;
export const FIELDS_MAX = 200;
const CACHE_MS = 30_000;

export class Schema {
  /** @type {Map<string, Promise<any>>} */
  #responses = new Map();
  #signal;

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.#signal = signal;
  }

  /** @param {import("../core/api.js").Request} request */
  #get(request) {
    const key = JSON.stringify(request);
    if (!this.#responses.has(key)) {
      this.#responses.set(key, call(request, this.#signal));
      setTimeout(() => this.#responses.delete(key), CACHE_MS);
    }
    return this.#responses.get(key);
  }

  /** @param {string} search */
  async streams(search) {
    /** @type {{items: {name: string}[]}} */
    const { items } = await this.#get({ path: "/v1/streams", query: { search, page_size: 50 } });
    return items.map(({ name }) => name).filter(name => can("streams:read", name));
  }

  /**
   * Returns the names and types of the fields. A stream with very many shards is sampled in its first shard.
   * @param {string} stream
   */
  async fields(stream) {
    const address = path`/v1/streams/${stream}`;
    const shard = (await this.#get({ path: address })).shards > SHARDS_TOGETHER_MAX ? 0 : null;
    const { records } = await this.#get({ path: `${address}/records:browse`, query: { shard, limit: SAMPLE_RECORDS } });
    /** @type {Map<string, string>} */
    const types = new Map();
    for (const record of records) {
      for (const [name, json] of fieldsOf(record) ?? []) {
        const [known, type] = [types.get(name) ?? "null", typeOf(json)];
        if (types.size === FIELDS_MAX && !types.has(name)) continue;
        types.set(name, known === "null" ? type : type === "null" || type === known ? known : "mixed");
      }
    }
    return [...types];
  }
}
