// Formats numbers and times. A value that was not measured is shown as a dash, never as zero.

const MISSING = "–";
const GROUPED = new Intl.NumberFormat("en-US");
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact" });
const DATE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

/** Format an integer, which may be a string, exactly: "12,345". */
export function count(value) {
  return value == null ? MISSING : GROUPED.format(value);
}

/** Format a number of things: "1 key", "2 keys". */
export function plural(total, one, many = `${one}s`) {
  return `${count(total)} ${total === 1 ? one : many}`;
}

/** Format a counter in at most `width` characters. Its last digits tell it from its neighbors: "…345". */
export function lastDigits(value, width) {
  const text = count(value);
  return text.length <= width ? text : `…${text.slice(1 - width).replace(/^,/, "")}`;
}

/** Format a measurement in about four characters: "2.5", "340", "12K". */
export function compact(value) {
  return value == null ? MISSING : COMPACT.format(value);
}

/** Format a size: "1.5 KiB". */
export function bytes(value) {
  if (value == null) return MISSING;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Format a duration in seconds: "45 s", "3 min", "5 h", "30 days". */
export function seconds(value) {
  if (value == null) return MISSING;
  if (value < 120) return `${Math.round(value)} s`;
  if (value < 2 * 3600) return `${Math.round(value / 60)} min`;
  return value < 2 * 86_400 ? `${Math.round(value / 3600)} h` : `${Math.round(value / 86_400)} days`;
}

/** Format a duration in milliseconds: "2.5 ms", "1.2 s". */
export function milliseconds(value) {
  if (value == null) return MISSING;
  return value < 999.5 ? `${compact(value)} ms` : `${compact(value / 1000)} s`;
}

/** Format seconds since the epoch as local time: "14:03:59". */
export function clock(epochSeconds) {
  return CLOCK.format(epochSeconds * 1000);
}

/** Format seconds since the epoch as local date and time: "3 May 2027, 14:03:59". */
export function date(epochSeconds) {
  return DATE.format(epochSeconds * 1000);
}

/** Format the local time that is some seconds from now: "14:03:59" if it is today, otherwise with its date. */
export function timeIn(secondsFromNow) {
  const time = new Date(Date.now() + secondsFromNow * 1000);
  return (time.toDateString() === new Date().toDateString() ? CLOCK : DATE).format(time);
}
