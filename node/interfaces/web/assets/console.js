// A shell in a container. xterm.js interprets its output, and this file draws the screen: the
// library's own renderer needs inline styles, which the content security policy forbids.

import { html, useEffect, useLayoutEffect, useRef, useState } from "./ui.js";
import { get, send } from "./client.js";
import { Problem } from "./actions.js";

const SHELL = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];
const ROWS = 24;
const SCROLLBACK_LINES = 500;
const INPUT_BYTES_MAX = 32_768;
/** A failed request is repeated this often. The worker keeps a session for 30 s. */
const RETRIES_MAX = 10;
const RETRY_MS = 1_000;

const KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b",
  Insert: "\x1b[2~", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~",
};
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
/** The first 16 colors of xterm, lightened for a dark background. */
const PALETTE = `#3b4a50 #ff8a7d #7fd68a #e3b04b #7fb4ff #e39bf0 #5cc0cb #dbe4e7
  #93a4ab #ffa89e #a3e8ab #f0cb7d #a6cbff #efbcf7 #8fdbe3 #ffffff`.split(/\s+/);

/** The button that opens a shell in `task`, and then the shell. */
export function Console({ task }) {
  // The shell stays with its task, also when the page would now choose another one.
  const [opened, setOpened] = useState(null);
  if (!task && !opened) return null;
  const toggle = () => setOpened(opened ? null : task);
  return html`
    <section>
      <div class="page">
        <h2>Console ${opened && html`<span class="dim">${opened.service}.${opened.slot} on ${opened.node}</span>`}</h2>
        <button onClick=${toggle}>${opened ? "Close console" : "Open console"}</button>
      </div>
      ${opened && html`<${Shell} task=${opened} />`}
    </section>
  `;
}

function Shell({ task }) {
  const [, draw] = useState(0);
  const [end, setEnd] = useState(null);
  const session = useRef(null);
  const screen = useRef(null);
  const input = useRef(null);
  const isAtEnd = useRef(true);

  useEffect(() => {
    const own = (session.current = new Session(task.id, () => draw((count) => count + 1)));
    own.run(columnsOf(screen.current)).then(
      (code) => setEnd({ code }),
      (error) => setEnd({ error }),
    );
    const resizes = new ResizeObserver(() => screen.current && own.resize(columnsOf(screen.current)));
    resizes.observe(screen.current);
    input.current.focus();
    return () => {
      resizes.disconnect();
      own.close();
    };
  }, []);
  useLayoutEffect(() => {
    if (isAtEnd.current) screen.current.scrollTop = screen.current.scrollHeight;
  });

  const terminal = session.current?.terminal;
  const type = (text) => {
    isAtEnd.current = true;
    session.current.write(text);
  };
  const onKeyDown = (event) => {
    event.stopPropagation();
    const text = terminal && textOfKey(event, terminal.modes.applicationCursorKeysMode);
    if (!text) return;
    event.preventDefault();
    type(text);
  };
  const onInput = ({ target, isComposing }) => {
    if (isComposing) return;
    type(target.value.replaceAll("\n", "\r"));
    target.value = "";
  };
  const onPaste = (event) => {
    event.preventDefault();
    const text = event.clipboardData.getData("text").replace(/\r?\n/g, "\r").replaceAll("\x1b", "");
    type(terminal?.modes.bracketedPasteMode ? `\x1b[200~${text}\x1b[201~` : text);
  };
  const onScroll = ({ target }) => {
    isAtEnd.current = target.scrollHeight - target.scrollTop - target.clientHeight < 20;
  };
  // A selection keeps the focus, so that Ctrl-C copies it.
  const onClick = () => getSelection().isCollapsed && input.current.focus({ preventScroll: true });

  return html`
    <div class="console">
      <textarea ref=${input} aria-label="Console input" autocapitalize="off" autocomplete="off" spellcheck=${false}
        ...${{ onKeyDown, onInput, onPaste }} oncompositionend=${onInput}></textarea>
      <pre ref=${screen} tabindex="0" aria-label="Console output" ...${{ onClick, onScroll }}>${
        terminal ? linesOf(terminal) : "Connecting…"
      }</pre>
    </div>
    <${Problem} error=${end?.error} />
    <p class="note dim">${describeEnd(end)}</p>
  `;
}

function describeEnd(end) {
  if (!end) return "Shift+Tab leaves the console. Its commands are killed 30 s after it is closed.";
  return end.error ? "The console is disconnected." : `The shell has exited with code ${end.code}.`;
}

/** An exec session with a terminal. */
class Session {
  terminal = null;
  #path = null;
  #unsent = new Uint8Array();
  #sentBytes = 0;
  #newSize = null;
  #isSending = false;
  #isClosed = false;

  constructor(task, onChange) {
    this.task = task;
    this.onChange = onChange;
  }

  /** Returns the exit code of the shell. */
  async run(columns) {
    const { Terminal } = await import("./vendor/xterm.js");
    const body = { command: SHELL, stdin: true, terminal: { rows: ROWS, columns } };
    const { exec } = await send("POST", `/v1/tasks/${this.task}/exec`, { body });
    this.#path = `/v1/tasks/${this.task}/exec/${exec}`;
    this.terminal = new Terminal({ rows: ROWS, cols: columns, scrollback: SCROLLBACK_LINES, allowProposedApi: true });
    // Programs ask the terminal questions, such as where its cursor is.
    this.terminal.onData((text) => this.write(text));
    this.#flush();

    const offsets = { stdout: 0, stderr: 0 };
    while (!this.#isClosed) {
      const query = `stdout_offset=${offsets.stdout}&stderr_offset=${offsets.stderr}`;
      const output = await withRetries(() => get(`${this.#path}?${query}`));
      for (const stream of Object.keys(offsets)) {
        const bytes = Uint8Array.from(atob(output[`${stream}_base64`]), (char) => char.charCodeAt(0));
        offsets[stream] += bytes.length;
        await new Promise((resolve) => this.terminal.write(bytes, resolve));
      }
      this.onChange();
      if (output.exit_code !== undefined) {
        this.close();
        return output.exit_code;
      }
    }
  }

  write(text) {
    this.#unsent = Uint8Array.from([...this.#unsent, ...new TextEncoder().encode(text)]);
    this.#flush();
  }

  resize(columns) {
    if (!this.terminal || this.terminal.cols === columns) return;
    this.terminal.resize(columns, ROWS);
    this.#newSize = { rows: ROWS, columns };
    this.#flush();
    this.onChange();
  }

  close() {
    this.#isClosed = true;
  }

  /** One request at a time, so that keys arrive in order. */
  async #flush() {
    if (this.#isSending || !this.#path) return;
    this.#isSending = true;
    try {
      while (!this.#isClosed && (this.#unsent.length > 0 || this.#newSize)) {
        const data = btoa(String.fromCharCode(...this.#unsent.subarray(0, INPUT_BYTES_MAX)));
        const body = { offset: this.#sentBytes, data_base64: data, terminal: this.#newSize };
        this.#newSize = null;

        const { offset, closed } = await withRetries(() => send("POST", this.#path, { body }));
        this.#unsent = closed ? new Uint8Array() : this.#unsent.subarray(offset - this.#sentBytes);
        this.#sentBytes = offset;
      }
    } catch {
      // The request for output fails in the same way, and shows the error.
    } finally {
      this.#isSending = false;
    }
  }
}

async function withRetries(request) {
  for (let retries = 0; ; retries++) {
    try {
      return await request();
    } catch (error) {
      const isTemporary = error.status === 0 || error.status >= 500;
      if (!isTemporary || retries === RETRIES_MAX) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

/** What a key sends. Nothing for text, which arrives as input, and for the browser's shortcuts. */
function textOfKey({ key, ctrlKey, altKey, metaKey, shiftKey }, isApplicationMode) {
  if (metaKey || (shiftKey && (ctrlKey || key === "Tab" || key === "Insert"))) return "";
  if (key in CURSOR_KEYS) return `\x1b${isApplicationMode ? "O" : "["}${CURSOR_KEYS[key]}`;
  // Ctrl-V pastes, and some keyboards report AltGr as Ctrl-Alt.
  if (ctrlKey && !altKey && /^[a-uw-z[\\\]]$/.test(key)) return String.fromCharCode(key.charCodeAt(0) & 0x1f);
  return KEYS[key] ?? "";
}

function columnsOf(element) {
  const style = getComputedStyle(element);
  const context = new OffscreenCanvas(1, 1).getContext("2d");
  context.font = `${style.fontSize} ${style.fontFamily}`;
  const width = element.clientWidth - parseFloat(style.paddingLeft) - parseFloat(style.paddingRight);
  return Math.max(20, Math.floor(width / context.measureText("m").width));
}

/** The lines of the screen and above it, each as runs of cells with the same style. */
function linesOf(terminal) {
  const buffer = terminal.buffer.active;
  const cell = buffer.getNullCell();
  return Array.from({ length: buffer.length }, (_, y) => {
    const line = buffer.getLine(y);
    const runs = [];
    for (let x = 0; x < terminal.cols; x++) {
      line.getCell(x, cell);
      const isCursor = x === buffer.cursorX && y === buffer.baseY + buffer.cursorY;
      const style = cell.isAttributeDefault() && !isCursor ? "" : styleOf(cell, isCursor);
      // A wide character has a second cell without width.
      const text = cell.getChars() || " ".repeat(cell.getWidth());
      if (runs.at(-1)?.style === style) runs.at(-1).text += text;
      else runs.push({ style, text });
    }
    const spans = runs.map(({ style, text }) => (style ? html`<span style=${style}>${text}</span>` : text));
    return html`<div>${spans}</div>`;
  });
}

function styleOf(cell, isCursor) {
  const colors = [
    cell.isFgDefault() ? "var(--console-text)" : colorOf(cell.getFgColor(), cell.isFgRGB()),
    cell.isBgDefault() ? "var(--console-ground)" : colorOf(cell.getBgColor(), cell.isBgRGB()),
  ];
  if (Boolean(cell.isInverse()) !== isCursor) colors.reverse();
  const weight = cell.isBold() ? "font-weight:700;" : "";
  const underline = cell.isUnderline() ? "text-decoration:underline;" : "";
  return `color:${colors[0]};background:${colors[1]};${weight}${underline}`;
}

/** Above the first 16, xterm's palette has a cube of 6 levels, and then 24 grays. */
function colorOf(number, isRgb) {
  if (isRgb) return `#${number.toString(16).padStart(6, "0")}`;
  if (number < 16) return PALETTE[number];
  if (number >= 232) return `rgb(${Array(3).fill(8 + 10 * (number - 232))})`;
  const levels = [36, 6, 1].map((step) => Math.floor((number - 16) / step) % 6);
  return `rgb(${levels.map((level) => (level ? 55 + 40 * level : 0))})`;
}
