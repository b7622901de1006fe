// Parses the URL of a database into the settings of an included source. The rules are those of `millrace capture`.
import { FieldError } from "../ui/form.js";

/** @typedef {{type: string, config: Record<string, any>}} Database */

/**
 * Matches the scheme, user, password, addresses, database and query. A password can contain `@`, `?` and `#`, but an `@`
 * after `HOST:PORT?NAME=` belongs to a parameter.
 */
const URL_PATTERN =
  /^(postgres(?:ql)?|mysql|mariadb):\/\/(?:(?![^/?@]*:\d+\?[^@]*=)([^:/?]*)(?::([^/@]*(?:@[^/?@]*)*))?@)?([^/?@]*)(?:\/([^?@]*))?(?:\?(.*))?$/i;
const ADDRESS_PATTERN = /^(?:\[([^\]]+)\]|([^:]*)):?(.*)$/;
const SETTINGS_BY_PARAMETER = new Map([
  ["sslmode", "ssl_mode"],
  ["ssl-mode", "ssl_mode"],
  ["sslrootcert", "ssl_root_certificate"],
  ["ssl-ca", "ssl_root_certificate"],
  ["user", "username"],
  ["password", "password"],
  ["host", "host"],
  ["port", "port"],
  ["dbname", "database"],
]);
/** The TLS modes of MySQL's clients, and the names that the sources use. */
const SSL_MODES = new Map([
  ["disabled", "disable"],
  ["preferred", "prefer"],
  ["required", "require"],
  ["verify_ca", "verify-ca"],
  ["verify_identity", "verify-full"],
]);
export const POSTGRES = "source-postgres";

/** @param {string} type */
const defaultPort = type => (type === POSTGRES ? 5432 : 3306);

/** @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    throw new FieldError("url", "The URL has invalid percent-encoding. Write a percent sign as %25.");
  }
}

/**
 * Returns the libpq parameters, and changes `config` for the parameters that have a setting of their own.
 * @param {string} query
 * @param {Database} database
 */
function readParameters(query, { type, config }) {
  /** @type {Record<string, string>} */
  const parameters = {};
  for (const parameter of query.split("&").filter(Boolean)) {
    const [name, ...parts] = parameter.split("=").map(decoded);
    if (parts.length === 0) throw new FieldError("url", "The URL has a parameter without a value.");
    if (name.includes("@")) throw new FieldError("url", "The URL has a special character that is not percent-encoded.");
    const value = parts.join("=");
    const setting = SETTINGS_BY_PARAMETER.get(name);
    if (setting) config[setting] = value || config[setting];
    else if (type !== POSTGRES)
      throw new FieldError("url", `The URL can have only the parameters ${[...SETTINGS_BY_PARAMETER.keys()].join(", ")}.`);
    else if (name === "requiressl") config.ssl_mode = value.startsWith("1") ? "require" : "prefer";
    else if (name === "ssl" && value === "true") config.ssl_mode = "require";
    else parameters[name] = value;
  }
  return parameters;
}

/** @param {string} text @returns {Database} */
export function parseURL(text) {
  const [, scheme, user = "", password = "", list, database = "", query = ""] = URL_PATTERN.exec(text.trim()) ?? [];
  if (!scheme)
    throw new FieldError("url", "Enter a URL like postgres://USER@HOST:PORT/DATABASE or mysql://USER@HOST/DATABASE.");
  const type = /^p/i.test(scheme) ? POSTGRES : "source-mysql";
  const addresses = list.split(",").map(address => ADDRESS_PATTERN.exec(address) ?? []);
  /** @type {Record<string, any>} */
  const config = {
    host: decoded(addresses.map(([, bracketed, host]) => bracketed ?? host).join(",")),
    port: decoded(addresses.map(([, , , port]) => port).join(",")),
    database: decoded(database),
    username: decoded(user),
    password: decoded(password),
  };
  const parameters = readParameters(query, { type, config });
  const ports = String(config.port)
    .split(",")
    .map(port => (/^\d*$/.test(port) ? Number(port || defaultPort(type)) : 0));
  if (ports.some(port => port < 1 || port > 65535))
    throw new FieldError("url", "The URL has a port that is not a number from 1 to 65535.");
  config.port = ports[0];
  if (new Set(ports).size > 1) parameters.port = ports.join(",");
  if (Object.keys(parameters).length > 0) config.parameters = parameters;
  if (type === POSTGRES) config.database ||= config.username;
  else if (!config.host || addresses.length > 1 || !config.database || !config.username)
    throw new FieldError("url", "The URL needs a user name, one host and a database name.");
  const mode = config.ssl_mode?.toLowerCase();
  config.ssl_mode = SSL_MODES.get(mode) ?? mode;
  return { type, config: Object.fromEntries(Object.entries(config).filter(([, value]) => value)) };
}

/** @param {Database} database @param {{type: string, config: Record<string, any> | null}} connector */
export function isSameServer({ type, config }, connector) {
  const { host, port = defaultPort(type), parameters } = connector.config ?? {};
  const hasSameParameters = ["hostaddr", "port"].every(name => parameters?.[name] === config.parameters?.[name]);
  return connector.type === type && host === config.host && port === config.port && hasSameParameters;
}
