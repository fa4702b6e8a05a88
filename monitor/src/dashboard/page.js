// Shows the HTML that the monitor streams, and sends confirmed actions to its API.
//
// The token is sent in a header. A cookie would also reach other ports of the host, and go with the requests of other
// pages. EventSource cannot send headers, so the events are read from a fetch.

/** The monitor sends the content every few seconds. After this time without it, the connection is lost. */
const SILENCE_MS = 8000;
const RETRY_MS = 1000;

const byId = (id) => document.getElementById(id);
let stream = new AbortController();

async function request(path, options = {}) {
  const token = sessionStorage.getItem("token");
  const headers = { ...options.headers, ...(token && { Authorization: `Bearer ${token}` }) };
  const answer = await fetch(path, { ...options, headers });
  if (answer.ok) return answer;
  const { message } = await answer.json().catch(() => ({ message: `HTTP status ${answer.status}` }));
  throw Object.assign(new Error(message), { status: answer.status });
}

/** Changes only what differs, so that focus, selected text and open details stay. */
function update(shown, wanted) {
  const key = (node) => node.id || node.dataset?.action || node.nodeName;
  const unused = [...shown.childNodes];
  const children = [...wanted.childNodes].map((child) => {
    const index = unused.findIndex((old) => key(old) === key(child));
    if (index < 0) return child;
    const [old] = unused.splice(index, 1);
    if (old.isEqualNode(child)) return old;
    if (old.nodeType !== Node.ELEMENT_NODE) return Object.assign(old, { data: child.data });
    for (const name of old.getAttributeNames()) {
      if (name !== "open" && !child.hasAttribute(name)) old.removeAttribute(name);
    }
    for (const { name, value } of child.attributes) old.setAttribute(name, value);
    update(old, child);
    return old;
  });
  for (const old of unused) old.remove();
  children.forEach((child, index) => {
    if (shown.childNodes[index] !== child) shown.insertBefore(child, shown.childNodes[index] ?? null);
  });
}

function show(html) {
  const template = Object.assign(document.createElement("template"), { innerHTML: html });
  update(byId("content"), template.content);
  document.title = `${document.querySelector("#content h1")?.textContent ?? "Log in"} · pgtandem`;
  byId("login").hidden = html !== "";
  byId("logout").hidden = !sessionStorage.getItem("token");
}

function showConnection(tone, text) {
  byId("connection").className = `badge ${tone}`;
  if (byId("connection").textContent !== text) byId("connection").textContent = text;
  byId("content").classList.toggle("stale", tone !== "good");
}

async function* events(answer) {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const complete = (rest + part.value).split("\n\n");
    rest = complete.pop();
    yield* complete.map((event) => event.replace(/^data: ?/gm, ""));
  }
}

/** Replaces the stream. A hidden tab has none: browsers allow six connections to a host. */
async function connect() {
  stream.abort();
  const own = (stream = new AbortController());
  if (document.hidden) return showConnection("plain", "paused");
  const watch = () => setTimeout(() => own.abort(), SILENCE_MS);
  let silence = watch();
  try {
    const answer = await request(`dashboard/stream${location.search}`, { signal: own.signal });
    const warning = answer.headers.get("pgtandem-warning");
    for await (const html of events(answer)) {
      clearTimeout(silence);
      silence = watch();
      show(html);
      showConnection(warning ? "warn" : "good", warning ?? "live");
    }
  } catch (error) {
    if (own !== stream) return;
    if (error.status === 401) return askForToken(error);
    showConnection("bad", error.status ? error.message : "out of date: cannot reach the monitor");
  }
  setTimeout(() => own === stream && connect(), RETRY_MS);
}

function askForToken(error) {
  if (sessionStorage.getItem("token")) showConnection("bad", error.message);
  else showConnection("plain", "not logged in");
  sessionStorage.removeItem("token");
  show("");
  byId("token").focus();
}

/** Shows the monitor's prediction, or why it would refuse. */
async function askToConfirm(button) {
  const { formation } = document.querySelector("[data-formation]").dataset;
  const base = `v1/formations/${formation}`;
  const title = button.getAttribute("aria-label");
  const post = { method: "POST", body: button.dataset.action };
  const expected = await request(`${base}/predictions`, post).then((answer) => answer.json()).catch((error) => error);
  byId("question").textContent = `${title} in ${formation}?`;
  byId("expected").textContent = `${expected.reason ?? expected.message}.`;
  byId("confirm").disabled = expected instanceof Error;
  byId("confirm").onclick = async () => {
    byId("result").textContent = `${title}: running`;
    byId("result").textContent = `${title}: ${await act(base, post)}`;
  };
  document.querySelector("dialog").showModal();
}

async function act(base, post) {
  const headers = { "Idempotency-Key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  try {
    let result = await (await request(`${base}/actions`, { ...post, headers })).json();
    while (result.outcome === "accepted") {
      result = await (await request(`${base}/operations/${result.id}?wait_ms=20000`)).json();
    }
    return `${result.outcome} (${result.reason})`;
  } catch (error) {
    return error.status < 500 ? error.message : "the answer was lost; see the events";
  }
}

/** The clipboard's own interface is missing on pages without HTTPS. */
function copy(element) {
  getSelection().selectAllChildren(element);
  byId("result").textContent = document.execCommand("copy") ? "Copied" : "Selected: copy it with Ctrl-C";
}

byId("content").addEventListener("input", ({ target }) => {
  history.replaceState(null, "", `?find=${encodeURIComponent(target.value)}`);
  connect();
});
byId("content").addEventListener("click", (event) => {
  const { target } = event;
  if (target.matches("[data-action]")) askToConfirm(target);
  if (target.matches("[data-copy]")) copy(target.nextElementSibling);
  if (target.matches("[data-in-place]") && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    history.replaceState(null, "", target.href);
    connect();
  }
});
byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", byId("token").value.trim());
  event.target.reset();
  connect();
});
byId("logout").addEventListener("click", () => {
  sessionStorage.removeItem("token");
  location.reload();
});
document.addEventListener("visibilitychange", connect);
connect();
