// The overview page.
import { pageHeader } from "../ui/basics.js";

export default function overviewPage() {
  return pageHeader({ title: "Overview" });
}
