const names = {
  loss: 'Loss', validation_loss: 'Validation loss',
  test_loss: 'Test loss', test_accuracy: 'Test accuracy', samples_per_second: 'Samples per second', learning_rate: 'Learning rate',
  update_staleness: 'Staleness, in updates', consensus_distance: 'Consensus distance',
  gradient_norm: 'Gradient norm', epsilon: 'Privacy spent (ε)', arrived: 'Clients that responded', selected: 'Clients selected',
  step_seconds: 'Time per step', data_seconds: 'Waiting for data', forward_seconds: 'Forward', backward_seconds: 'Backward',
  communication_seconds: 'Communication wait', optimizer_seconds: 'Optimizer', checkpoint_seconds: 'Checkpoint', bytes_sent: 'Sent per step',
  rss_bytes: 'Memory', cpu_seconds: 'CPU time per step', core_wait_seconds: 'Waiting for a core', gc_pause_seconds: 'Garbage collection',
  overlapped_seconds: 'Overlapped communication', tensors: 'Tensors',
  bytes_down: 'Sent to clients', bytes_up: 'Sent by clients', virtual_seconds: 'Virtual time', wall_seconds: 'Elapsed',
  privacy_unit: 'ε protects each',
  peak_rss_bytes: 'Peak memory', bytes_sent_per_worker: 'Sent by each rank', train_loss: 'Training loss', bucket_bytes: 'Bucket size',
};

/** What says nothing that others do not, and is drawn only when somebody looks for it. */
export const dull = ['epoch', 'samples', 'elapsed_seconds', 'compute_seconds', 'delta', 'clip', 'noise_multiplier', 'steps',
  'own_loss', 'own_samples', 'own_gradient_loss', 'model_part', 'threads', 'cores'];

/** Sorts names as they are known here: first how it learns, then how fast, then what it takes; the rest comes after these. */
export function inOrder(all) {
  const known = Object.keys(names), place = name => (known.includes(name) ? known.indexOf(name) : known.length);
  return all.toSorted((one, other) => place(one) - place(other));
}

export const phases = ['data', 'forward', 'backward', 'communication', 'optimizer', 'checkpoint'];

/** A name of metrics.jsonl for people. */
export function titleOf(name) {
  const words = name.replaceAll('_', ' ');
  return names[name] ?? words.charAt(0).toUpperCase() + words.slice(1);
}

/** What a number of that name counts. */
export function unitOf(name) {
  if (/seconds$/.test(name)) return 'seconds';
  if (/(^|_)bytes(_|$)/.test(name)) return 'bytes';
  return /accuracy/.test(name) ? 'share' : '';
}

/** A number with its unit, as short as it can be read. */
export function format(value, unit = '') {
  if (value == null || !Number.isFinite(value)) return '–';
  const size = Math.abs(value);
  if (unit === 'share') return `${trim(value * 100, 4)} %`;
  if (unit === 'seconds') {
    if (size >= 120) return duration(value);
    if (size < 1e-7) return '0 s';
    const [factor, name] = size >= 1 ? [1, 's'] : size >= 1e-3 ? [1e3, 'ms'] : [1e6, 'µs'];
    return `${trim(value * factor, 3)} ${name}`;
  }
  if (unit === 'bytes/s') return `${format(value, 'bytes')}/s`;
  if (unit === 'bytes') {
    const power = size < 1000 ? 0 : Math.min(4, Math.floor(Math.log10(size) / 3));
    return `${trim(value / 1000 ** power, 3)} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`;
  }
  if (size >= 1e9 || (size > 0 && size < 1e-4)) return value.toExponential(2).replace('e+', 'e');
  return size >= 1000 ? wholeNumber.format(Math.round(value)) : trim(value, 4);
}

const wholeNumber = new Intl.NumberFormat('en');

/** Digits that say something. */
const trim = (value, digits) => String(Number(value.toPrecision(digits)));

export function duration(seconds) {
  if (seconds == null) return '–';
  if (seconds < 120) return `${trim(seconds, 3)} s`;
  const minutes = Math.floor(seconds / 60);
  return minutes < 120 ? `${minutes} min ${Math.floor(seconds % 60)} s` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

export function ago(time) {
  const seconds = (Date.now() - time) / 1000;
  if (seconds < 60) return 'just now';
  if (seconds < 7200) return `${Math.round(seconds / 60)} min ago`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h ago` : `${Math.round(seconds / 86400)} days ago`;
}
