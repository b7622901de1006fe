// Collects and shows what a SQL filter reports besides its matches: warnings, and records for which it raised an error.
import { h } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { href } from "../core/router.js";
import { notice } from "../ui/basics.js";
import { warningsNotice } from "../ui/sql.js";

/** @typedef {{shard: number, offset: string, message: string}} SkippedRecord */

const LISTED_MAX = 5;
const WARNINGS_MAX = 20;

/**
 * The server judges each request by its own records, so another request can disprove this kind of warning.
 * @param {string} warning
 */
const isAboutAbsence = warning => warning.includes("does not occur in any scanned record");

export class FilterReport {
  /** @type {Set<string>} */
  #warnings = new Set();
  /** @type {SkippedRecord[]} */
  #listed = [];
  #skippedCount = 0;
  #hasScanned = false;

  /** @param {import("./record-window.js").Page} page */
  addPage({ warnings = [], skipped = [], scanned_records: scanned }) {
    if (scanned === "0") return;
    for (const known of this.#warnings)
      if (isAboutAbsence(known) && !warnings.includes(known)) this.#warnings.delete(known);
    for (const warning of warnings) this.warn(warning);
    for (const record of skipped) this.skip(record);
    this.#hasScanned = true;
  }

  /** @param {string} warning */
  warn(warning) {
    if (this.#warnings.size < WARNINGS_MAX && !(this.#hasScanned && isAboutAbsence(warning)))
      this.#warnings.add(warning);
  }

  /** @param {SkippedRecord} record */
  skip(record) {
    this.#skippedCount += 1;
    if (this.#listed.length < LISTED_MAX) this.#listed.push(record);
  }

  /** @param {string} stream */
  render(stream) {
    const unlisted = this.#skippedCount - this.#listed.length;
    const items = this.#listed.map(({ shard, offset, message }) =>
      h(
        "li",
        null,
        h(
          "a",
          { href: href("streams", stream, { shard, from: offset, open: true }) },
          `Shard ${shard}, offset ${offset}`,
        ),
        `: ${message}`,
      ),
    );
    return [
      warningsNotice([...this.#warnings]),
      this.#skippedCount > 0 &&
        notice(
          "warn",
          h(
            "details",
            { class: "skipped" },
            h("summary", null, `Skipped ${plural(this.#skippedCount, "record")} for which the filter raised an error`),
            h("ul", { class: "consequences" }, items, unlisted > 0 && h("li", null, `and ${count(unlisted)} more`)),
          ),
        ),
    ];
  }
}
