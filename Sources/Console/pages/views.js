// The list of views, or one of them.
import { detailPage } from "../queries/detail.js";
import { listPage } from "../queries/list.js";
import { VIEW } from "../queries/model.js";

/** @param {import("../core/router.js").Route} route */
export default function views(route) {
  return route.name ? detailPage(VIEW, route) : listPage(VIEW, route);
}
