// terminal.js: connects xterm.js to a shell in a task, with plain requests that any master or proxy can pass on.
//
//   POST …/open   responds with lines of JSON: {"session"}, then {"output"} in base64, then {"end"}
//   POST …/input  has the session, what was typed and the size. One is sent at a time, which keeps their order
'use strict';
(async () => {
  const PIECE = 4096;   // characters in one request: 48 KiB at most, once encoded
  const element = document.getElementById('terminal');
  const status = document.getElementById('status');
  const { url, token } = element.dataset;
  const fontFamily = getComputedStyle(element).getPropertyValue('--mono');
  const terminal = new Terminal({ fontFamily, fontSize: 13, scrollback: 5000 });
  const fit = new FitAddon.FitAddon();
  terminal.loadAddon(fit);
  terminal.open(element);
  fit.fit();
  addEventListener('resize', () => fit.fit());

  const stop = new AbortController();
  addEventListener('pagehide', () => stop.abort());
  const end = text => {
    if (stop.signal.aborted) return;
    stop.abort();
    status.textContent = text;
    terminal.options.disableStdin = true;
    document.getElementById('again').hidden = false;
  };
  const post = async (step, fields) => {
    const body = new URLSearchParams({ token, rows: terminal.rows, cols: terminal.cols, ...fields });
    const response = await fetch(`${url}/${step}`, { method: 'POST', body, signal: stop.signal });
    if (response.ok) return response;
    const page = new DOMParser().parseFromString(await response.text(), 'text/html');
    throw new Error(page.querySelector('h1')?.textContent ?? `Status ${response.status}`);
  };

  let session = '';
  let typed = [];
  let due = false;
  let sending = false;
  const send = async (text = '') => {
    typed = typed.concat([...text]);
    due = true;
    if (sending || !session) return;
    sending = true;
    try {
      while (due || typed.length) {
        due = false;
        await post('input', { session, data: typed.splice(0, PIECE).join('') });
      }
    } catch (error) {
      // The stream usually brings a better reason: the shell has exited.
      setTimeout(() => end(error.message), 1000);
    }
    sending = false;
  };
  terminal.onData(send);
  terminal.onResize(() => send());

  status.textContent = 'Connecting…';
  try {
    const reader = (await post('open', {})).body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = '';
    for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
      const lines = (rest + piece.value).split('\n');
      rest = lines.pop();
      for (const message of lines.filter(Boolean).map(line => JSON.parse(line))) {
        if (message.session) {
          session = message.session;
          status.textContent = 'Connected';
          terminal.focus();
          send();
        }
        // Waiting slows a program down that writes faster than the screen can follow.
        if (message.output) await new Promise(done => terminal.write(Uint8Array.from(atob(message.output), c => c.charCodeAt(0)), done));
        if (message.end) end(message.end);
      }
    }
    end('The connection was closed.');
  } catch (error) {
    end(error instanceof TypeError ? 'The connection was lost.' : error.message);
  }
})();
