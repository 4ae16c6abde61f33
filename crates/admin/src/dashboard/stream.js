// Shares one overview stream among all windows of a browser. Browsers allow only six connections per host, and actions
// need some of them.
//
// The window that connected last is the leader and broadcasts the messages. A leader disconnects when a newer one
// appears, and a follower connects if it receives nothing for a while. Web Locks and shared workers would require a
// trusted TLS certificate.

import { MAX_EVENTS } from "./events.js";
import { apiUrl } from "./session.js";

/**
 * The node sends a message every second. Connections can die silently, so the leader reconnects after this timeout, with
 * exponential backoff. A follower connects itself after half of the timeout.
 */
const [INITIAL_TIMEOUT_MS, MAX_TIMEOUT_MS] = [3000, 60_000];
const CHECK_INTERVAL_MS = 400;

/** The channel name includes the path, which distinguishes nodes behind one proxy. */
const channel = new BroadcastChannel(`overview ${new URL(".", location).pathname}`);
/** `turn` identifies the current leader. Later leaders have greater values. */
let [stream, turn, lastMessage, timeout] = [null, "", -Infinity, INITIAL_TIMEOUT_MS];

function doubleTimeout() {
  timeout = Math.min(2 * timeout, MAX_TIMEOUT_MS);
}

/** Only data resets the timeout. Otherwise a first update that is slower than the timeout would never arrive. */
function restartTimer(type) {
  lastMessage = type === "end" ? -Infinity : performance.now();
  if (type === "open") doubleTimeout();
  else timeout = INITIAL_TIMEOUT_MS;
}

/**
 * Subscribes while the page is visible. `onMessage(kind, data)` receives all messages in order from the start of a
 * stream, and `onRejected()` is called if the node rejects the stream.
 */
export function listen(onMessage, onRejected) {
  const stop = () => {
    stream?.close();
    stream = null;
  };
  const connect = () => {
    stop();
    // The origin determines whether the page is read-only, and the node cannot see it behind a proxy.
    const query = `since=366d&max_changes=${MAX_EVENTS}&origin=${encodeURIComponent(location.origin)}`;
    const source = new EventSource(apiUrl(`api/v1/overview/stream?${query}`));
    [stream, turn, lastMessage] = [source, `${Date.now()} ${Math.random()}`, performance.now()];
    const forward = ({ type, data }) => {
      restartTimer(type);
      channel.postMessage({ turn, type, data });
      if (type !== "open") onMessage(type, data);
    };
    for (const type of ["open", "message", "happened"]) source.addEventListener(type, forward);
    source.onerror = () => {
      // The browser reconnects automatically, unless the node rejected it because the session expired or the proxy is
      // not trusted.
      if (source.readyState !== EventSource.CLOSED || source !== stream) return;
      stop();
      onRejected();
    };
  };
  channel.onmessage = ({ data: message }) => {
    if (document.hidden) return;
    if (message.type === "open" && message.turn > turn) {
      stop();
      turn = message.turn;
    }
    // Updates are deltas, so only follow a stream that this window has seen from its start.
    if (stream || message.turn !== turn) return;
    restartTimer(message.type);
    if (message.type === "message" || message.type === "happened") onMessage(message.type, message.data);
  };
  const checkConnection = () => {
    if (document.hidden) {
      if (stream) channel.postMessage({ turn, type: "end" });
      stop();
      // A hidden page misses updates, so it needs a new stream when it becomes visible.
      [turn, lastMessage] = ["", -Infinity];
    } else if (performance.now() - lastMessage > (stream ? timeout : timeout / 2)) {
      if (stream) doubleTimeout();
      connect();
    }
  };
  document.addEventListener("visibilitychange", checkConnection);
  setInterval(checkConnection, CHECK_INTERVAL_MS);
  checkConnection();
}
