// A button that downloads the CSV of a statement, view or table.
import { ApiError, open, withParameters } from "../core/api.js";
import { childController } from "../core/connection.js";
import { h, replace } from "../core/dom.js";
import { bytes } from "../core/format.js";
import { button, download, toast, withCode } from "./basics.js";
import { confirmDialog } from "./dialog.js";

/**
 * @typedef {object} Export
 * @property {import("../core/api.js").Request} request The server writes the CSV, so that the file has every row and
 *   the protection against spreadsheet formulas.
 * @property {string} fileName
 * @property {string} command The command that can save a result that is too large for the browser.
 */

/** The browser holds a download until it is complete. */
const CSV_BYTES_MAX = 256 * 1024 * 1024;

/**
 * Saves nothing unless the result is complete.
 * @param {Export} source
 * @param {AbortSignal} signal
 */
async function downloadCSV({ request, fileName, command }, signal) {
  const reader = (await open(request, signal)).body?.getReader();
  const parts = [];
  for (let size = 0; reader; ) {
    const { value } = await reader.read().catch(error => {
      throw signal.aborted ? error : new Error("The export failed before it was complete, so no file was saved.");
    });
    if (!value) break;
    parts.push(value);
    size += value.length;
    if (size > CSV_BYTES_MAX)
      throw new Error(`The result is larger than ${bytes(CSV_BYTES_MAX)}, so no file was saved. Use ${command}.`);
  }
  download(parts, fileName);
}

/**
 * If a view cannot catch up with its inputs, the button offers the view's last stored rows instead.
 * @param {Export} source
 * @param {AbortSignal} signal
 */
export function downloadButtons(source, signal) {
  const cancelPlace = h("div", { class: "row" });
  /** @param {import("../core/api.js").Request} request */
  const save = async request => {
    const attempt = childController(signal);
    replace(
      cancelPlace,
      button("Cancel download", () => attempt.abort(), { small: true, kind: "quiet" }),
    );
    try {
      await downloadCSV({ ...source, request }, attempt.signal);
      toast(`Downloaded the whole result as ${source.fileName}.`);
    } finally {
      attempt.abort();
      replace(cancelPlace);
    }
  };
  const start = () =>
    save(source.request).catch(error => {
      if (!(error instanceof ApiError && error.isViewBehind)) throw error;
      confirmDialog({
        title: "Download the last stored rows?",
        submitLabel: "Download",
        danger: false,
        consequences: [withCode(error.message), "The file may lack the latest changes."],
        done: () => save(withParameters(source.request, { fresh: false })),
      });
    });
  return [cancelPlace, button("Download CSV", start, { small: true, icon: "download" })];
}
