// Server-sent events, over a WebSocket if possible: a browser opens only six HTTP/1.1 connections
// to a server for all its tabs, and an EventSource keeps one of them.

const RETRY_MS = 1000;

export class Stream {
  /** `handlers` has a function for each kind of event, and may have `opened` and `lost`. */
  constructor(path, handlers) {
    this.url = new URL(path, location.href).href;
    this.handlers = handlers;
    this.connect();
  }

  connect() {
    const { handlers } = this;
    const socket = new WebSocket(this.url.replace(/^http/, "ws"));
    this.source = socket;
    socket.onopen = () => {
      this.hasUpgraded = true;
      handlers.opened?.();
    };
    socket.onmessage = ({ data }) => {
      const [, name, content] = data.match(/^event: (.*)\ndata: ([^]*)$/) ?? [];
      if (name) handlers[name]?.(JSON.parse(content));
    };
    socket.onclose = () => {
      if (this.source === socket) this.hasUpgraded ? this.retry() : this.connectPlainly();
    };
  }

  /** A proxy may not pass WebSockets on. */
  connectPlainly() {
    const source = new EventSource(this.url);
    this.source = source;
    source.onopen = () => this.handlers.opened?.();
    source.onerror = () => this.retry();
    for (const [name, handle] of Object.entries(this.handlers)) {
      source.addEventListener(name, ({ data }) => handle(JSON.parse(data)));
    }
  }

  retry() {
    this.close();
    this.timer = setTimeout(() => this.connect(), RETRY_MS);
    this.handlers.lost?.();
  }

  close() {
    clearTimeout(this.timer);
    this.source?.close();
    this.source = null;
  }
}
