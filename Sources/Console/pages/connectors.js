// The list of connectors, the form for a new one (`?new=TYPE`), or one connector.
import { connectorPage } from "../connectors/detail.js";
import { newConnectorPage } from "../connectors/editor.js";
import { connectorList, typeChooser } from "../connectors/list.js";

/** @param {import("../core/router.js").Route} route */
export default function connectors(route) {
  if (route.name) return connectorPage(route);
  const type = route.query.get("new");
  if (type === null) return connectorList(route);
  return /^(source|destination)-/.test(type) ? newConnectorPage(type, route.signal) : typeChooser(route);
}
