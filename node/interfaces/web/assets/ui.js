// Preact with htm: `html` builds elements from templates. Text in templates is always text, never
// HTML, so names that other people chose need no escaping by the caller.

import { h, render } from "./vendor/preact.js";
import htm from "./vendor/htm.js";

export { useEffect, useLayoutEffect, useMemo, useRef, useState } from "./vendor/hooks.js";
export { render };
export const html = htm.bind(h);
