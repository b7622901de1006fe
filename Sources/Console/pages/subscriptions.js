// The list of subscriptions, or one subscription.
import { subscriptionPage } from "../subscriptions/detail.js";
import { SUBSCRIPTIONS, subscriptionList } from "../subscriptions/list.js";

/** @param {import("../core/router.js").Route} route */
export default function subscriptions(route) {
  return route.name ? subscriptionPage(SUBSCRIPTIONS, route) : subscriptionList(SUBSCRIPTIONS, route);
}
