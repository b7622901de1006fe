// The statements that this tab has run, and the dialog that restores one.
import { h } from "../core/dom.js";
import { ago } from "../core/format.js";
import { serverNow } from "../core/session.js";
import { store, stored } from "../core/storage.js";
import { dialog } from "../ui/dialog.js";
import { cut } from "../ui/json-view.js";

const ENTRIES_MAX = 30;
const PREVIEW_LENGTH = 400;

/** @returns {{sql: string, at: string}[]} Newest first. */
const entries = () => stored("sql-history") ?? [];

/** @param {string} sql */
export function addToHistory(sql) {
  const others = entries().filter(entry => entry.sql !== sql);
  store("sql-history", [{ sql, at: new Date(serverNow()).toISOString() }, ...others].slice(0, ENTRIES_MAX));
}

/** @param {(sql: string) => void} use */
export function showHistory(use) {
  const choices = entries().map(({ sql, at }) => {
    const onclick = () => {
      element.close();
      use(sql);
    };
    const text = h("span", { class: "mono" }, cut(sql, PREVIEW_LENGTH), sql.length > PREVIEW_LENGTH && "…");
    return h("button", { type: "button", class: "sql-choice", onclick }, text, h("span", { class: "muted" }, ago(at)));
  });
  /** @type {HTMLDialogElement} */
  const element = dialog(
    { title: "History", wide: true },
    choices.length > 0 && h("div", { class: "sql-history" }, choices),
    h("p", { class: "muted" }, `This tab keeps the last ${ENTRIES_MAX} statements that you run, until you sign out.`),
  );
}
