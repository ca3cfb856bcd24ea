import { ask, isReport } from './api.js';
import { lineColor, make, oneAtATime } from './dom.js';
import { patchChildren } from './nodes.js';

/** What the processes of a run have written. */
export function logsView(app) {
  const lines = make('div.lines', { tabindex: 0, role: 'log', 'aria-label': 'Log lines' }), hint = make('p.hint');
  const find = make('input', { type: 'search', placeholder: 'Search lines', 'aria-label': 'Search lines', oninput: () => refresh() });
  const select = make('select', { 'aria-label': 'Log source', onchange: () => refresh() }, make('option', { value: '' }, 'All ranks'));
  const element = make('div.view', make('div.tools', find, select, hint), make('section.card', lines));

  const refresh = oneAtATime(async () => {
    const text = find.value.toLowerCase();
    const answer = await ask('logs', { run: app.selected[0].name, find: find.value, log: select.value || null });
    if (select.options.length !== answer.logs.length + 1) {
      const chosen = select.value;
      select.replaceChildren(make('option', { value: '' }, 'All ranks'), ...answer.logs.map(log => make('option', { value: log }, log)));
      select.value = chosen;
    }
    const found = isReport
      ? answer.lines.filter(line => line.text.toLowerCase().includes(text) && (!select.value || line.log === select.value))
      : answer.lines;
    const isAtEnd = lines.scrollTop + lines.clientHeight >= lines.scrollHeight - 20;
    patchChildren(lines, found.map(line => make('p', { '--own': `var(${lineColor(answer.logs.indexOf(line.log))})` },
      make('b', line.log), make('span', marked(line.text, text)))));
    if (isAtEnd) lines.scrollTop = lines.scrollHeight;
    hint.textContent = found.length === 0 ? (text ? 'No matching lines.' : 'No log output yet.')
      : answer.is_cut ? `The last ${found.length} lines` : `${found.length} lines`;
  });
  return { element, refresh, find, close() {} };
}

/** The text with what was looked for in marks. */
function marked(text, wanted) {
  if (!wanted) return [text];
  const parts = [], small = text.toLowerCase();
  let at = 0;
  for (let next = small.indexOf(wanted); next >= 0; next = small.indexOf(wanted, at)) {
    parts.push(text.slice(at, next), make('mark', text.slice(next, next + wanted.length)));
    at = next + wanted.length;
  }
  return [...parts, text.slice(at)];
}
