// The list of continuous queries, or one of them.
import { detailPage } from "../queries/detail.js";
import { listPage } from "../queries/list.js";
import { QUERY } from "../queries/model.js";

/** @param {import("../core/router.js").Route} route */
export default function queries(route) {
  return route.name ? detailPage(QUERY, route) : listPage(QUERY, route);
}
