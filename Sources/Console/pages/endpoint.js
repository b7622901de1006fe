// The page on which a customer operates its own webhook.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { warnings } from "../subscriptions/detail.js";
import { deadLettersPanel, retriesPanel } from "../subscriptions/messages.js";
import { healthBadge, pathOf } from "../subscriptions/model.js";
import { attemptsPanel, rotateSecret } from "../subscriptions/webhook.js";
import { button, emptyState, tabs } from "../ui/basics.js";
import { formDialog } from "../ui/dialog.js";
import { field } from "../ui/form.js";
import { resourcePage, retained } from "../ui/resource.js";

const PANELS = [
  { id: "attempts", title: "Attempts", panel: attemptsPanel },
  { id: "retries", title: "Retries", panel: retriesPanel },
  { id: "dead_letters", title: "Dead letters", panel: deadLettersPanel },
];

/** @param {import("../core/router.js").Route} route */
export default function endpoint(route) {
  if (!route.name) return emptyState("No webhook is selected", "Open the link that you received.");
  const [retain, path] = [retained(route.signal), pathOf(route)];
  const { id, panel } = PANELS.find(one => one.id === route.query.get("tab")) ?? PANELS[0];
  /** @type {() => unknown} */
  const refresh = () => page.refresh();
  const changeURL = (/** @type {string} */ value) =>
    formDialog({
      title: "Change the URL",
      submitLabel: "Save",
      body: field({ name: "url", label: "Endpoint URL", pointer: "/delivery/url", required: true, value }),
      request: ({ url }) => ({ method: "PATCH", path, body: { delivery: { url: url.trim() } } }),
      done: refresh,
    });
  const page = resourcePage({
    route,
    request: { path },
    header: (/** @type {import("../subscriptions/model.js").Subscription} */ webhook) => ({
      badges: healthBadge(webhook),
      description: h("code", null, webhook.delivery.url),
      actions: [
        webhook.disabled && button("Resume", () => call({ method: "POST", path: `${path}:resume` }).then(refresh)),
        button("Change URL", () => changeURL(webhook.delivery.url)),
        button("Rotate secret", () => rotateSecret(webhook, refresh)),
      ],
    }),
    render: webhook => [warnings(webhook), tabs("Webhook", PANELS, id), retain(signal => panel(webhook, signal, refresh))],
  });
  return page.nodes;
}
