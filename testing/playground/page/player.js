// Moves a position along a timeline: play, pause, step and rewind. Playing stops at the end of each part, so that the
// visitor can read the next caption at leisure.

/** At the normal speed, a message takes this many real seconds. */
const HOP_SECONDS = 0.4;
/** Idle time passes at up to this many virtual microseconds per real second, so that a timeout is still seen to run. */
const IDLE_US_PER_SECOND = 300_000;
/** Near a busy span, the speed is the distance to that span times this factor, per second. */
const IDLE_EASING = 8;
/** A longer frame counts as this long, so that nothing is missed while the tab is hidden. */
const FRAME_SECONDS_MAX = 0.1;

const prefersStillness = () => matchMedia("(prefers-reduced-motion: reduce)").matches;

class Player {
  timeline;
  position = 0;
  /** Whether the last frame has skipped idle time. */
  isSkipping = false;
  /** The position at which playing stops. It is undefined during a pause. */
  #target;
  #frame;
  #onChange;

  constructor(onChange) {
    this.#onChange = onChange;
  }

  get isPlaying() {
    return this.#target !== undefined;
  }

  /** Shows a timeline from a position on. With reduced motion, it shows the end of the next part at once. */
  load(timeline, position) {
    Object.assign(this, { timeline, position });
    if (prefersStillness()) this.seek(this.#nextPartEnd());
    else this.play();
  }

  unload() {
    cancelAnimationFrame(this.#frame);
    [this.timeline, this.#target] = [undefined, undefined];
  }

  seek(position) {
    cancelAnimationFrame(this.#frame);
    [this.position, this.isSkipping, this.#target] = [position, false, undefined];
    this.#onChange();
  }

  pause() {
    this.seek(this.position);
  }

  step(direction) {
    const { position, timeline: { stops } } = this;
    this.seek((direction > 0 ? stops.find((it) => it > position) : stops.findLast((it) => it < position)) ?? position);
  }

  play() {
    cancelAnimationFrame(this.#frame);
    this.#target = this.#nextPartEnd();
    this.#advance(0, performance.now());
  }

  #nextPartEnd() {
    return this.timeline.parts.find((part) => part.end > this.position)?.end ?? this.timeline.end;
  }

  #advance(seconds, nowMs) {
    const { position, timeline: { busySpans, hopUs } } = this;
    const busyRate = hopUs / HOP_SECONDS;
    const distanceTo = ([from, to]) => Math.max(from - position, position - to);
    const distance = busySpans.reduce((least, span) => Math.min(least, distanceTo(span)), Infinity);
    const skipsIdle = d3.select("#skip-idle").property("checked");
    const idleRate = skipsIdle ? Math.min(IDLE_US_PER_SECOND, distance * IDLE_EASING) : 0;
    const rate = Math.max(busyRate, idleRate) * Number(d3.select("#speed").property("value"));
    // A skip must not jump into the next busy span. The first microseconds are those of the steps without a duration.
    const stride = Math.min(rate * seconds, idleRate > busyRate ? distance : Infinity) + (seconds === 0 ? 1 : 0);
    if (position + stride >= this.#target) return this.seek(this.#target);
    [this.position, this.isSkipping] = [position + stride, idleRate > 4 * busyRate];
    this.#frame = requestAnimationFrame((nextMs) => {
      this.#advance(Math.min(FRAME_SECONDS_MAX, Math.max(0, nextMs - nowMs) / 1000), nextMs);
    });
    return this.#onChange();
  }
}
