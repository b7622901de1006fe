// The page that asks for a token.
import { notice } from "../ui/basics.js";
import { FieldError, field, form } from "../ui/form.js";
import { h } from "./dom.js";
import { signIn } from "./session.js";

export function signInPage() {
  return h(
    "div",
    { class: "sign-in card" },
    h("h1", { tabindex: -1 }, "Sign in to Millrace"),
    h("p", { class: "muted" }, "This server requires a token. The console shows what the token's scopes allow."),
    !isSecureContext &&
      notice("warn", "This connection is not encrypted, so others on the network can read the token."),
    form({
      body: [
        // Password managers save a password only together with a user name.
        h("input", { name: "user", autocomplete: "username", value: "token", hidden: true }),
        field({
          label: "Token",
          name: "token",
          type: "password",
          required: true,
          placeholder: "mr_…",
          attributes: { autocomplete: "current-password" },
          hint: ["An administrator can create one with ", h("code", null, "millrace tokens create"), "."],
        }),
      ],
      submitLabel: "Sign in",
      async submit({ token }) {
        if (!/^[!-~]+$/.test(token.trim()))
          throw new FieldError("token", "A token consists of ASCII characters without spaces.");
        await signIn(token.trim());
      },
    }),
  );
}
