import { isReport } from './api.js';
import { card, make, table } from './dom.js';
import { duration, format } from './format.js';
import { trackChanges } from './nodes.js';

const dateOf = time => new Date(time.endsWith('Z') ? time : `${time}Z`);

/** What has befallen a run: { kind, x, time, text }, where x is the step, if that is known. */
export function eventsOf(run) {
  if (!run) return [];
  const event = (kind, { step, time }, text) => ({ kind, x: step, time: dateOf(time), text });
  return [
    ...run.checkpoints.map(saved => event('checkpoint', saved, `checkpoint after step ${saved.step}`)),
    ...run.generations.filter(one => one.lost + one.joined > 0).map(one => event('ranks', one, `${one.world_size} ranks: ${one.reason}`)),
    ...run.faults.map(fault => event('fault', fault, `${fault.fault} of rank ${fault.rank}`)),
  ];
}

/** The same for every axis of steps. */
export const marksOf = run => eventsOf(run).filter(event => event.x != null);

const clock = time => make('time', dateOf(time).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' }));

const places = { kept: 'in the run directory', incomplete: 'incomplete', deleted: 'deleted' };

/** Who took part since when, what went wrong on purpose, and what was saved. */
export function eventsView(app) {
  const element = make('div.view'), hasChanged = trackChanges();
  const empty = text => make('p.hint', text);
  return {
    element,
    refresh() {
      const run = app.selected[0].detail;
      if (!hasChanged(run)) return;
      element.replaceChildren(
        card('Membership changes', run.generations.length === 0 ? empty('No membership was recorded.') : table(
          ['#Step', 'Since', '#Ranks', '#Lost', '#Joined', '#Steps lost', 'Reason'],
          run.generations.map(one =>
            [format(one.step), clock(one.time), one.world_size, one.lost, one.joined, one.steps_lost, one.reason]))),
        make('div.columns', card('Faults', run.faults.length === 0 ? empty('No faults were injected.') : table(
          ['#Step', 'When', 'Fault', '#Rank', 'Duration', 'Details'],
          run.faults.map(one =>
            [format(one.step), clock(one.time), one.fault, one.rank, one.for_seconds && duration(one.for_seconds), one.what]))),
        card('Checkpoints', run.checkpoints.length === 0 ? empty('No checkpoints were written.') : table(
          ['#Step', 'Written', '#Size', 'Location'],
          run.checkpoints.map(one =>
            [format(one.step), clock(one.time), format(one.bytes, 'bytes'), places[one.state] ?? one.place])))),
        ...(run.has_trace && !isReport
          ? [card('Trace', make('p', make('a', { href: `/api/trace?run=${encodeURIComponent(run.name)}`, download: 'trace.json' }, 'trace.json'),
            ' is a timeline of all ranks. Open it in Perfetto or chrome://tracing.'))]
          : []));
    },
    close() {},
  };
}
