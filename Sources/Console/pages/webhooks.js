// The list of the subscriptions that are webhooks, or one of them.
import { subscriptionPage } from "../subscriptions/detail.js";
import { WEBHOOKS, subscriptionList } from "../subscriptions/list.js";

/** @param {import("../core/router.js").Route} route */
export default function webhooks(route) {
  return route.name ? subscriptionPage(WEBHOOKS, route) : subscriptionList(WEBHOOKS, route);
}
