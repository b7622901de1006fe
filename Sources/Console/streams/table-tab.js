// The tab of a table: its status, its current rows and its columns.
import { call, path } from "../core/api.js";
import { h, replace, update } from "../core/dom.js";
import { bytes, count } from "../core/format.js";
import { can } from "../core/session.js";
import { COUNT_PERIOD, known } from "../queries/model.js";
import { rowsPanel } from "../queries/rows.js";
import { notice, section, stats } from "../ui/basics.js";
import { warningsNotice } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { view } from "../ui/view.js";

/** The server follows only tables with at most this many shards. */
const LIVE_SHARDS_MAX = 64;

/** @param {{name: string, type: string | null}[]} columns */
function columnsSection(columns) {
  return section(
    { title: "Columns", description: "As declared by the source or in the stream's settings." },
    table({
      label: "Columns",
      rows: columns,
      key: column => column.name,
      columns: [
        { title: "Name", cell: column => column.name },
        { title: "Type", grow: true, cell: column => column.type ?? "–" },
      ],
    }),
  );
}

/** @param {import("./stream-table.js").Stream} stream @param {AbortSignal} signal */
export function tableTab({ name, shards }, signal) {
  const [rowsNode, columnsNode] = [h("div"), h("div")];
  /** @type {ReturnType<typeof rowsPanel> | undefined} */
  let rows;
  const status = view({
    signal,
    load: loading => call({ path: path`/v1/streams/${name}/table` }, loading),
    /** @returns {import("../core/dom.js").Child} */
    render(current) {
      if (!rows && can("streams:read", name)) {
        const options = { isTable: true, isPaged: shards > LIVE_SHARDS_MAX };
        rows = rowsPanel({ name, state_rows: current.rows }, signal, () => status.refresh(), options);
        replace(rowsNode, rows.node);
      }
      rows?.showState(current.state);
      update(columnsNode, current.columns.length > 0 && columnsSection(current.columns));
      return [
        current.loading && notice("info", "The source has not finished its snapshot, so rows may be missing."),
        warningsNotice(current.warnings ?? []),
        stats([
          { label: "Rows", value: known(current.rows, count) },
          { label: "Size of the rows", value: known(current.state_bytes, bytes) },
          { label: "Lag", value: known(current.lag, count) },
          Number(current.records_rejected) > 0 && {
            label: "Rejected records",
            value: count(current.records_rejected),
            detail: COUNT_PERIOD,
          },
        ]),
      ];
    },
  });
  return [status.node, rowsNode, columnsNode];
}
