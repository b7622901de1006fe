// The list of connectors, the form for a new one (`?new=TYPE`), the capture of a database, or one connector.
import { connectorPage } from "../connectors/detail.js";
import { newConnectorPage } from "../connectors/editor.js";
import { connectorList, typeChooser } from "../connectors/list.js";
import { imported } from "../core/connection.js";

/** @param {import("../core/router.js").Route} route */
export default async function connectors(route) {
  if (route.name) return connectorPage(route);
  const type = route.query.get("new");
  if (type === "capture" || route.query.has("snapshot"))
    return (await imported(import("../connectors/capture.js"))).capturePage(route);
  if (type === null) return connectorList(route);
  return /^(source|destination)-/.test(type) ? newConnectorPage(type, route.signal) : typeChooser(route);
}
