// Chooses which streams of a source to import, and where to.
import { h, replace, uniqueID } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { button } from "../ui/basics.js";
import { FieldError, field } from "../ui/form.js";
import { nameFrom } from "../ui/inputs.js";
import { searchBox } from "../ui/table.js";
import { pathsFrom, pathsText, qualifiedName } from "./model.js";

/** @typedef {import("./model.js").SourceStream} SourceStream */
/**
 * @typedef {{name: string, namespace?: string | null} & Record<string, any>} Offer A stream in the source's catalog.
 */

/** @param {string} text */
function suggestedName(text) {
  return (
    text
      .replace(/[^\w.~-]+/g, "_")
      .replace(/^[^A-Za-z0-9]+|_+$/g, "")
      .slice(0, 255) || "imported"
  );
}

/**
 * The fields are created when the stream is selected, because a database can have thousands of tables.
 * @param {Offer} offer
 * @param {SourceStream} [stored]
 */
function streamRow(offer, stored) {
  const id = uniqueID();
  const options = h("div", { class: "columns" });
  const note = h("span", { class: "badge warn", hidden: true });
  const box = h("input", { type: "checkbox", checked: stored !== undefined, onchange: () => show() });
  const storedCursor = stored?.cursor_field?.length ? [stored.cursor_field] : null;

  function show() {
    options.hidden = !box.checked;
    if (!box.checked || options.firstChild) return;
    /** @type {string[]} */
    const modes = offer.supported_sync_modes ?? ["incremental", "full_refresh"];
    const defaultCursor = offer.default_cursor_field?.join(".");
    /** @type {[string, string][]} */
    const titles = [
      ["incremental", "Incremental"],
      ["full_refresh", "Full refresh"],
    ];
    const needsCursor = offer.supported_sync_modes && !offer.source_defined_cursor && !defaultCursor;
    replace(
      options,
      field({ name: `${id}-stream`, label: "Millrace stream", value: stored?.stream ?? suggestedName(offer.name) }),
      field({
        name: `${id}-mode`,
        label: "Sync mode",
        value: stored
          ? (stored.sync_mode ?? "")
          : needsCursor
            ? "full_refresh"
            : modes.includes("incremental")
              ? "incremental"
              : "",
        options: [
          ...(stored && !stored.sync_mode ? [/** @type {[string, string]} */ (["", "Default"])] : []),
          ...titles.filter(([mode]) => modes.includes(mode)),
        ],
      }),
      modes.includes("incremental") &&
        (storedCursor || !offer.source_defined_cursor) &&
        field({
          name: `${id}-cursor`,
          label: "Cursor field",
          value: pathsText(storedCursor),
          placeholder: defaultCursor ?? "For incremental sync",
        }),
      field({
        name: `${id}-key`,
        label: "Record key",
        value: pathsText(stored?.primary_key),
        placeholder: pathsText(offer.source_defined_primary_key) || "Source's default",
      }),
      field({ name: `${id}-mirror`, type: "checkbox", label: "Delete vanished rows", value: stored?.mirror }),
    );
  }

  show();
  return {
    offer,
    box,
    note,
    show,
    node: h(
      "div",
      { class: "source-stream" },
      h("label", { class: "row" }, box, h("span", null, qualifiedName(offer)), note),
      options,
    ),
    /** @param {import("../ui/form.js").Values} values @returns {SourceStream} */
    read(values) {
      const key = pathsFrom(values[`${id}-key`], stored?.primary_key);
      return {
        name: offer.name,
        namespace: offer.namespace ?? null,
        stream: nameFrom(values, `${id}-stream`),
        sync_mode: values[`${id}-mode`] || null,
        cursor_field: pathsFrom(values[`${id}-cursor`] ?? "", storedCursor)[0] ?? [],
        primary_key: key.length || key === stored?.primary_key ? key : null,
        ...(values[`${id}-mirror`] && { mirror: true }),
      };
    },
  };
}

/** @param {SourceStream[]} stored The streams that the connector imports now. */
export function streamSelection(stored) {
  let rows = stored.map(one => streamRow({ name: one.name, namespace: one.namespace }, one));
  const list = h("div", { class: "source-streams", onchange: () => summarize() });
  const summary = h("span", { class: "muted", role: "status" });
  const search = searchBox("Filter streams", "", text => {
    for (const row of rows) row.node.hidden = !qualifiedName(row.offer).toLowerCase().includes(text.toLowerCase());
  });
  const toolbar = h(
    "div",
    { class: "toolbar" },
    search,
    h(
      "div",
      { class: "actions" },
      summary,
      button("Select all", () => select(true), { small: true }),
      button("Select none", () => select(false), { small: true }),
    ),
  );
  const selected = () => rows.filter(({ box }) => box.checked);

  function summarize() {
    toolbar.hidden = list.hidden = rows.length === 0;
    replace(summary, `${count(selected().length)} of ${plural(rows.length, "stream")} selected`);
  }

  /** @param {boolean} isSelected Applies to the rows that match the filter. */
  function select(isSelected) {
    for (const row of rows.filter(({ node }) => !node.hidden)) {
      row.box.checked = isSelected;
      row.show();
    }
    summarize();
  }

  /**
   * Shows the result of a discovery. Selected streams keep their settings, even if the source no longer offers them.
   * @param {Offer[]} offers
   */
  function offer(offers) {
    const kept = selected();
    /**
     * A stored stream without a namespace matches any.
     * @param {Offer} own
     * @param {Offer} offered
     */
    const matches = (own, offered) =>
      own.name === offered.name && (!own.namespace || own.namespace === offered.namespace);
    for (const row of kept) {
      row.note.hidden = offers.some(one => matches(row.offer, one));
      replace(row.note, !row.note.hidden && "Not in the source");
    }
    rows = [...kept, ...offers.filter(one => !kept.some(row => matches(row.offer, one))).map(one => streamRow(one))];
    replace(
      list,
      rows.map(({ node }) => node),
    );
    summarize();
  }

  /** @param {import("../ui/form.js").Values} values */
  function read(values) {
    if (selected().length === 0)
      throw new FieldError("", "Select at least one stream. Use “Discover streams” to list the streams of the source.");
    return selected().map(row => row.read(values));
  }

  replace(
    list,
    rows.map(({ node }) => node),
  );
  summarize();
  return { nodes: [toolbar, list], offer, read };
}
