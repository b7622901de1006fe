// Checks a database, and plans the streams and the source that capture it. The rules are those of `millrace capture`.
import { ApiError, call, etagOf, path, send } from "../core/api.js";
import { FieldError } from "../ui/form.js";
import { nameFrom } from "../ui/inputs.js";
import { allItems } from "../ui/resource.js";
import { POSTGRES, isSameServer, parseURL } from "./database-url.js";
import { qualifiedName } from "./model.js";

/** @typedef {import("./model.js").SourceStream} SourceStream */
/** @typedef {{name: string, namespace?: string | null}} TableName */
/** @typedef {import("./database-url.js").Database} Database */

/**
 * Replaces each character that a name cannot have with `_`, and adds `t` before a leading punctuation mark.
 * @param {string} text
 */
function resourceName(text) {
  return text.replace(/[^\w.~-]/gu, "_").replace(/^[_.~-]/, "t$&");
}

/** @param {TableName} a @param {TableName} b */
export function isSameTable(a, b) {
  return a.name === b.name && (!a.namespace || !b.namespace || a.namespace === b.namespace);
}

/**
 * Returns null if the resource does not exist.
 * @param {string} address
 */
function find(address) {
  return send({ path: address }).catch(error => {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  });
}

/**
 * Returns the complete configuration of the source.
 * @param {Database} database
 * @param {string} name
 * @param {import("./model.js").Connector | undefined} existing
 * @param {string[]} schemas
 */
async function configure(database, name, existing, schemas) {
  const isOther = existing && !(isSameServer(database, existing) && existing.config?.database === database.config.database);
  if (isOther || existing?.config?.replication?.method === "cursor")
    throw new FieldError("name", `The connector ${name} exists, and does not capture this database. Choose another name.`);
  /** @type {Record<string, any>} */
  const config = { ...(existing?.config ?? { follow: true }), ...database.config };
  if (database.type !== POSTGRES) return config;
  if (config.parameters) config.parameters = { ...existing?.config?.parameters, ...config.parameters };
  config.schemas = [...new Set([...(existing ? config.schemas ?? ["public"] : []), ...schemas])];
  if (existing) return config;
  const slot = `millrace_${name.toLowerCase().replace(/\W/g, "_")}`.slice(0, 63);
  const rival = (await allItems("/v1/connectors")).find(
    other => isSameServer(database, other) && other.config.replication?.slot === slot,
  );
  if (rival) throw new FieldError("name", `${rival.name} already uses the replication slot ${slot}. Choose another name.`);
  return { ...config, replication: { method: "cdc", slot } };
}

/** @param {string} type @param {string} action @param {object} body */
function runSource(type, action, body) {
  return call({ method: "POST", path: `/v1/connector_types/${type}:${action}`, body }).catch(error => {
    if (error.code !== "connector_type_not_found") throw error;
    throw new Error(`${type} is not installed. Run \`millrace connectors install ${type}\` on the server's machine.`);
  });
}

/**
 * Returns why a discovered table cannot be captured, or "".
 * @param {Record<string, any>} table
 */
function obstacle({ source_defined_primary_key: key, supported_sync_modes: modes, millrace }) {
  if (millrace?.obstacle) return millrace.obstacle;
  if (!key?.length) return "It has no primary key, or only a deferrable one. Add a primary key, and capture it again.";
  if (modes.includes("incremental")) return "";
  return "The database does not log all of its changes. See the source's README.";
}

/**
 * Parses lines of the form `TABLE`, `SCHEMA.TABLE` or `TABLE=STREAM`.
 * @param {string} text
 * @param {boolean} hasSchemas
 */
function parseTables(text, hasSchemas) {
  const lines = text.split("\n").filter(line => line.trim());
  return lines.map(line => {
    const [table, stream] = line.split("=").map(part => part.trim());
    const dot = hasSchemas ? table.indexOf(".") : -1;
    return { name: table.slice(dot + 1), namespace: dot < 0 ? undefined : table.slice(0, dot), stream };
  });
}

/**
 * Returns the new elements of the source's `streams`, and a warning for each table that is left out.
 * @param {ReturnType<typeof parseTables>} wanted
 * @param {any[]} offered
 * @param {SourceStream[]} routes The tables that the source already reads.
 * @param {{prefix: string, home: string}} naming Stream names omit the namespace `home`.
 */
function chooseTables(wanted, offered, routes, { prefix, home }) {
  const chosen = wanted.map(({ name, namespace = home, stream }) => {
    const table = offered.find(one => isSameTable(one, { name, namespace }));
    if (!table) throw new FieldError("tables", `The table ${name} does not exist, or the user may not read it.`);
    if (obstacle(table)) throw new FieldError("tables", `The table ${name} cannot be captured. ${obstacle(table)}`);
    return { table, stream };
  });
  if (wanted.length === 0) chosen.push(...offered.filter(one => one.namespace === home).map(table => ({ table, stream: "" })));
  /** @type {SourceStream[]} */
  const added = [];
  const skipped = [];
  for (const { table, stream: given } of chosen) {
    const { name, namespace } = table;
    const known = [...routes, ...added];
    const current = known.find(route => isSameTable(route, table));
    if (current && given && given !== current.stream)
      throw new FieldError("tables", `The table ${name} is already captured as ${current.stream}.`);
    if (current) continue;
    if (obstacle(table)) {
      skipped.push(`The table ${qualifiedName(table)} is not captured. ${obstacle(table)}`);
      continue;
    }
    const base = namespace === home ? name : `${namespace}.${name}`.replaceAll(".", "_");
    const stream = nameFrom({ tables: given || resourceName(prefix + base) }, "tables");
    const owner = known.find(route => route.stream === stream);
    if (owner) {
      const titles = `${qualifiedName(owner)} and ${qualifiedName(table)}`;
      throw new FieldError("tables", `${titles} would both use the stream ${stream}. List one of them as TABLE=STREAM.`);
    }
    added.push({ name, namespace, stream, sync_mode: "incremental" });
  }
  if (routes.length + added.length === 0)
    throw new Error(`The database has no table that can be captured. ${skipped.join(" ") || "Check the user's privileges."}`);
  return { added, skipped };
}

/**
 * Returns whether a stream has to be created. Throws if a snapshot would overwrite other data.
 * @param {string} stream
 * @param {boolean} mayReplace
 */
async function isMissing(stream, mayReplace) {
  const address = path`/v1/streams/${stream}`;
  const found = await find(address);
  if (!found) return true;
  const conflict = (/** @type {string} */ text) => new FieldError("prefix", `${text} Choose another prefix.`);
  if (!found.data.table) throw conflict(`The stream ${stream} already exists, and is not a table.`);
  const writer = (await allItems(`${address}/resources`)).find(({ access }) => access.includes("write"));
  if (writer) throw conflict(`The table ${stream} is already written by the ${writer.type} ${writer.name}.`);
  if (!mayReplace && (await allItems(`${address}/shards`)).some(({ tail }) => tail !== "0"))
    throw conflict(`The table ${stream} already has other data.`);
  return false;
}

/**
 * Runs all checks, and changes nothing.
 * @param {import("../ui/form.js").Values} values
 */
export async function planCapture(values) {
  const database = parseURL(values.url);
  if (values.password) database.config.password = values.password;
  const { type } = database;
  const name = values.name.trim() ? nameFrom(values) : resourceName(database.config.database ?? "postgres");
  const prefix = values.prefix.trim() && nameFrom(values, "prefix");
  const home = type === POSTGRES ? "public" : database.config.database;
  const wanted = parseTables(values.tables, type === POSTGRES);
  const found = await find(path`/v1/connectors/${name}`);
  const schemas = wanted.length > 0 ? wanted.map(({ namespace }) => namespace ?? home) : [home];
  const config = await configure(database, name, found?.data, schemas);
  const body = { config, connector: found ? name : undefined };
  const { status, message } = await runSource(type, "check", body);
  if (status !== "succeeded") throw new Error(`The database cannot be captured: ${message}`);
  const { streams: offered } = await runSource(type, "discover", body);
  const routes = found?.data.streams ?? [];
  const { added, skipped } = chooseTables(wanted, offered, routes, { prefix, home });
  const missing = [];
  for (const { stream } of added) if (await isMissing(stream, "replace" in values)) missing.push(stream);
  const settings = { config, streams: [...routes, ...added] };
  /** @type {Omit<import("../core/api.js").Request, "path">} */
  const request = found
    ? { method: "PATCH", headers: { "If-Match": etagOf(found.headers) }, body: settings }
    : { method: "PUT", body: { type, ...settings } };
  /** @type {string[]} */
  const lines = message?.split("\n") ?? [];
  const findings = lines[0]?.startsWith("Connected to ") ? lines.shift() : undefined;
  return { name, missing, request, findings, warnings: [...lines, ...skipped] };
}

/**
 * Creates the streams, and creates or updates the source. After a failure, it deletes the new streams again.
 * @param {Awaited<ReturnType<typeof planCapture>>} plan
 */
export async function applyCapture({ name, missing, request }) {
  const address = path`/v1/connectors/${name}`;
  const created = [];
  try {
    for (const stream of missing) {
      const { status } = await send({ method: "PUT", path: path`/v1/streams/${stream}`, body: { table: true } });
      if (status === 201) created.push(stream);
    }
    const { state } = await call({ ...request, path: address });
    if (state === "failed" || state === "backoff") await call({ method: "POST", path: `${address}:restart` });
  } catch (error) {
    // The server keeps a stream that the source uses. A later attempt reuses any stream that is left.
    for (const stream of created) await call({ method: "DELETE", path: path`/v1/streams/${stream}` }).catch(() => {});
    throw error;
  }
}
