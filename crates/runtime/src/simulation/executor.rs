//! Decides which task runs next, and advances the virtual clock.
//!
//! Tasks run in the order in which they became ready. The tasks that one step wakes are ordered by their age, because the
//! order of the wake-ups may be random: it can come from a `HashMap` or from tokio's `watch`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use consensus_api::SeededRandom;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

use crate::environment::{Environment, ThreadId, TimerId};

/// The resolution of tokio's timers.
const TICK_NS: u32 = 1_000_000;
/// The machine has run for this long when the simulation starts.
const UPTIME: Duration = Duration::from_secs(1);
/// More steps at one instant are an endless loop.
const STEPS_PER_INSTANT_MAX: u64 = 10_000_000;
/// The thread that runs scheduled events. It never spends time.
const EVENT_THREAD: ThreadId = 0;

#[derive(Default)]
pub(super) struct ProcessState {
    pub(super) is_paused: Cell<bool>,
    pub(super) hung_worker: Cell<Option<&'static str>>,
    pub(super) durations: RefCell<BTreeMap<&'static str, Duration>>,
    #[cfg(feature = "net")]
    pub(super) machine: RefCell<Option<(Rc<dyn crate::net::Network>, usize)>>,
    is_killed: Cell<bool>,
    blocking_threads: RefCell<BTreeMap<&'static str, ThreadId>>,
    /// The offset of this process's timer ticks.
    phase_ns: u32,
}

struct Thread {
    name: &'static str,
    process: Rc<ProcessState>,
    busy_until: Duration,
    busy_time: Duration,
    /// The ready tasks that wait until the thread can run.
    held: Vec<Arc<Task>>,
}

struct Task {
    id: u64,
    thread: ThreadId,
    is_ready: AtomicBool,
    woken: Arc<Mutex<Vec<Arc<Task>>>>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_ready.swap(true, Ordering::Relaxed) {
            self.woken.lock().push(self.clone());
        }
    }
}

enum Event {
    Wake(Waker),
    Release(ThreadId),
    Call(Box<dyn FnOnce()>),
}

pub(super) struct Executor {
    start: Instant,
    woken: Arc<Mutex<Vec<Arc<Task>>>>,
    /// It is never borrowed while a task runs or is dropped.
    state: RefCell<State>,
}

struct State {
    now: Duration,
    current: ThreadId,
    threads: Vec<Thread>,
    /// The future of the running task is `None`.
    futures: BTreeMap<u64, (ThreadId, Option<LocalBoxFuture<'static, ()>>)>,
    ready: VecDeque<Arc<Task>>,
    events: BTreeMap<TimerId, Event>,
    last_task: u64,
    last_event: u64,
    steps_at_instant: u64,
    trace_hash: u64,
    random: SeededRandom,
}

impl State {
    fn add_event(&mut self, due: Duration, event: Event) -> TimerId {
        self.last_event += 1;
        self.events.insert((due, self.last_event), event);
        (due, self.last_event)
    }

    fn add_thread(&mut self, name: &'static str, process: Rc<ProcessState>) -> ThreadId {
        let (busy_until, busy_time, held) = Default::default();
        self.threads.push(Thread { name, process, busy_until, busy_time, held });
        self.threads.len() - 1
    }

    fn occupy(&mut self, thread: ThreadId, duration: Duration) {
        let thread = &mut self.threads[thread];
        thread.busy_until = thread.busy_until.max(self.now) + duration;
        thread.busy_time += duration;
    }

    fn release(&mut self, thread: ThreadId) {
        self.ready.extend(self.threads[thread].held.drain(..));
    }

    /// Takes the first ready task whose thread can run, and makes that thread the current thread.
    fn next_ready(&mut self) -> Option<Arc<Task>> {
        loop {
            let task = self.ready.pop_front()?;
            let id = task.thread;
            let Thread { name, process, busy_until, held, .. } = &mut self.threads[id];
            let (is_stopped, due) = (process.is_paused.get() || process.hung_worker.get() == Some(name), *busy_until);
            if !is_stopped && due <= self.now {
                self.begin_step(&task);
                return Some(task);
            }
            held.push(task);
            if !is_stopped && held.len() == 1 {
                self.add_event(due, Event::Release(id));
            }
        }
    }

    fn begin_step(&mut self, task: &Task) {
        task.is_ready.store(false, Ordering::Relaxed);
        self.current = task.thread;
        self.steps_at_instant += 1;
        assert!(
            self.steps_at_instant < STEPS_PER_INSTANT_MAX,
            "a task of thread {} never waits",
            self.threads[task.thread].name
        );
        let step = task.id.rotate_left(40) ^ self.now.as_nanos() as u64;
        self.trace_hash = SeededRandom::new(self.trace_hash ^ step).next_u64();
    }
}

impl Executor {
    pub(super) fn new(seed: u64) -> Executor {
        let mut state = State {
            now: Duration::ZERO,
            current: EVENT_THREAD,
            threads: Vec::new(),
            futures: BTreeMap::new(),
            ready: VecDeque::new(),
            events: BTreeMap::new(),
            last_task: 0,
            last_event: 0,
            steps_at_instant: 0,
            trace_hash: 0,
            random: SeededRandom::new(seed),
        };
        state.add_thread("events", Rc::default());
        Executor { start: Instant::now(), woken: Arc::default(), state: RefCell::new(state) }
    }

    pub(super) fn block_on<T>(&self, mut main: Pin<&mut dyn Future<Output = T>>) -> T {
        let main_id = self.add_task(self.new_process().1);
        loop {
            if let Poll::Ready(output) = poll(self.run_until_ready(main_id), main.as_mut()) {
                return output;
            }
        }
    }

    /// Runs the other tasks until it is the turn of the task `id`.
    fn run_until_ready(&self, id: u64) -> Arc<Task> {
        loop {
            match self.next_task() {
                Some(task) if task.id == id => return task,
                Some(task) => self.run_task(task),
                None => self.run_next_event(),
            }
        }
    }

    fn next_task(&self) -> Option<Arc<Task>> {
        let (mut state, mut woken) = (self.state.borrow_mut(), self.woken.lock());
        woken.sort_unstable_by_key(|task| task.id);
        state.ready.extend(woken.drain(..));
        state.next_ready()
    }

    fn run_task(&self, task: Arc<Task>) {
        let id = task.id;
        let Some(mut future) = self.state.borrow_mut().futures.get_mut(&id).and_then(|(_, it)| it.take()) else {
            return;
        };
        if poll(task, future.as_mut()).is_ready() {
            self.state.borrow_mut().futures.remove(&id);
        } else if let Some((_, slot)) = self.state.borrow_mut().futures.get_mut(&id) {
            *slot = Some(future);
        }
    }

    fn run_next_event(&self) {
        let mut state = self.state.borrow_mut();
        let Some(((due, _), event)) = state.events.pop_first() else { panic!("all tasks wait forever") };
        if due > state.now {
            (state.now, state.steps_at_instant) = (due, 0);
        }
        state.current = EVENT_THREAD;
        drop(state);
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::Release(thread) => self.state.borrow_mut().release(thread),
            Event::Call(call) => call(),
        }
    }

    fn add_task(&self, thread: ThreadId) -> u64 {
        let mut state = self.state.borrow_mut();
        state.last_task += 1;
        Arc::new(Task { id: state.last_task, thread, is_ready: false.into(), woken: self.woken.clone() }).wake();
        state.last_task
    }

    pub(super) fn new_process(&self) -> (Rc<ProcessState>, ThreadId) {
        let mut state = self.state.borrow_mut();
        let phase_ns = state.random.below(TICK_NS.into()) as u32;
        let process = Rc::new(ProcessState { phase_ns, ..ProcessState::default() });
        (process.clone(), state.add_thread("main", process))
    }

    pub(super) fn current_process(&self) -> Rc<ProcessState> {
        let state = self.state.borrow();
        state.threads[state.current].process.clone()
    }

    /// Drops the tasks of the selected processes. Their destructors can start no further tasks.
    pub(super) fn kill(&self, is_selected: impl Fn(&Rc<ProcessState>) -> bool) {
        let mut state = self.state.borrow_mut();
        state.threads.iter().filter(|it| is_selected(&it.process)).for_each(|it| it.process.is_killed.set(true));
        let (killed, living): (BTreeMap<_, _>, _) = std::mem::take(&mut state.futures)
            .into_iter()
            .partition(|(_, (thread, _))| state.threads[*thread].process.is_killed.get());
        state.futures = living;
        let (caller, ends_all) = (state.current, state.threads[EVENT_THREAD].process.is_killed.get());
        drop(state);
        for (thread, future) in killed.into_values() {
            self.state.borrow_mut().current = thread;
            drop(future);
        }
        self.state.borrow_mut().current = caller;
        // The destructor of an event may schedule further events.
        while ends_all && let Some(event) = { self.state.borrow_mut().events.pop_first() } {
            drop(event);
        }
    }

    pub(super) fn release_threads_of(&self, process: &Rc<ProcessState>) {
        let mut state = self.state.borrow_mut();
        for thread in 0..state.threads.len() {
            if Rc::ptr_eq(&state.threads[thread].process, process) {
                state.release(thread);
            }
        }
    }

    pub(super) fn scale_remaining_work(&self, process: &Rc<ProcessState>, factor: f64) {
        let now = self.state.borrow().now;
        for thread in self.state.borrow_mut().threads.iter_mut().filter(|it| Rc::ptr_eq(&it.process, process)) {
            thread.busy_until = now + thread.busy_until.saturating_sub(now).mul_f64(factor);
        }
        self.release_threads_of(process);
    }

    pub(super) fn elapsed(&self) -> Duration {
        let state = self.state.borrow();
        state.now.max(state.threads[state.current].busy_until)
    }

    pub(super) fn spend(&self, duration: Duration) {
        let thread = self.current_thread();
        self.state.borrow_mut().occupy(thread, duration);
    }

    pub(super) fn schedule(&self, due: Instant, call: Box<dyn FnOnce()>) {
        self.state.borrow_mut().add_event(due - self.start, Event::Call(call));
    }

    pub(super) fn busy_time(&self, thread: ThreadId) -> Duration {
        self.state.borrow().threads[thread].busy_time
    }

    pub(super) fn trace_hash(&self) -> u64 {
        self.state.borrow().trace_hash
    }
}

impl Drop for Executor {
    /// Breaks the cycles between the list and its tasks.
    fn drop(&mut self) {
        self.woken.lock().clear();
    }
}

/// Polls a future without a budget. If the simulation runs within a task of tokio, nothing would renew that budget.
fn poll<T>(task: Arc<Task>, future: Pin<&mut dyn Future<Output = T>>) -> Poll<T> {
    pin!(unconstrained(future)).poll(&mut Context::from_waker(&task.into()))
}

impl Environment for Executor {
    fn now(&self) -> Instant {
        self.start + self.elapsed()
    }

    fn since_boot(&self) -> Duration {
        UPTIME + self.elapsed()
    }

    fn round_deadline(&self, deadline: Instant) -> Instant {
        let since_tick_ns = ((deadline - self.start).subsec_nanos() + self.current_process().phase_ns) % TICK_NS;
        deadline + Duration::from_nanos((TICK_NS - since_tick_ns).into())
    }

    fn set_timer(&self, due: Instant, waker: Waker) -> TimerId {
        self.state.borrow_mut().add_event(due - self.start, Event::Wake(waker))
    }

    fn cancel_timer(&self, timer: TimerId) {
        let _dropped_after_the_borrow = self.state.borrow_mut().events.remove(&timer);
    }

    fn random(&self) -> u64 {
        self.state.borrow_mut().random.next_u64()
    }

    fn current_thread(&self) -> ThreadId {
        self.state.borrow().current
    }

    fn new_thread(&self, name: &'static str) -> ThreadId {
        let process = self.current_process();
        self.state.borrow_mut().add_thread(name, process)
    }

    fn blocking_thread(&self, kind: &'static str) -> ThreadId {
        let process = self.current_process();
        let thread = *process.blocking_threads.borrow_mut().entry(kind).or_insert_with(|| self.new_thread(kind));
        self.state.borrow_mut().occupy(thread, process.durations.borrow().get(kind).copied().unwrap_or_default());
        thread
    }

    fn is_blocked(&self) -> bool {
        self.elapsed() > self.state.borrow().now
    }

    fn spawn(&self, thread: ThreadId, task: LocalBoxFuture<'static, ()>) {
        if !self.state.borrow().threads[thread].process.is_killed.get() {
            let id = self.add_task(thread);
            self.state.borrow_mut().futures.insert(id, (thread, Some(task)));
        }
    }

    #[cfg(feature = "net")]
    fn cpus(&self) -> usize {
        self.current_process().machine.borrow().as_ref().map_or(1, |(_, cpus)| *cpus)
    }

    #[cfg(feature = "net")]
    fn network(&self) -> Rc<dyn crate::net::Network> {
        let machine = self.current_process().machine.borrow().clone();
        machine.unwrap_or_else(|| panic!("this process has no network; call `Process::set_machine`")).0
    }
}
