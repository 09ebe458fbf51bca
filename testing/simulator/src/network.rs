//! The network: directed links that lose, duplicate, delay and reorder packets.
//!
//! ```text
//!   send ──▶ cut? lost? full? ──▶ transmission, delay ──▶ due ──▶ cut? clogged? ──▶ deliver
//! ```
//!
//! A link may be cut or clogged by several faults, and works again when all of them have ended.

mod delay;
mod shapes;

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Lane, MonoTime, NodeId, SeededRandom};
pub use delay::SpanUs;
pub use shapes::Shape;

/// The maximum delay: a real transport would have closed the connection by then.
const DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkFaults {
    pub loss_permille: u64,
    pub duplicate_permille: u64,
    pub delay: SpanUs,
    /// The mean of an exponentially distributed extra delay, in microseconds.
    pub tail_mean_us: u64,
    /// The share of packets that take 10 to 100 times as long, in permille.
    pub spikes_permille: u64,
    /// Whether packets of one link and lane stay in order, as on one stream of the transport.
    pub in_order: bool,
    /// The capacity of a lane of a link. Further packets are lost.
    pub in_flight_max: u32,
    /// The rate of each link. A packet occupies its link for its transmission time, and packets of more urgent lanes go
    /// first. With `None`, transmission takes no time.
    pub bytes_per_second: Option<u64>,
}

impl Default for LinkFaults {
    fn default() -> LinkFaults {
        LinkFaults {
            loss_permille: 0,
            duplicate_permille: 0,
            delay: SpanUs::default(),
            tail_mean_us: 0,
            spikes_permille: 0,
            in_order: false,
            in_flight_max: 10_000,
            bytes_per_second: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    Lost,
    LinkFull,
    /// The arrival times of the packet and of its copy, if it is duplicated.
    Arrives(MonoTime, Option<MonoTime>),
}

/// The current effect of a gradual fault on one link.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Impairment {
    Delay(Duration),
    LossPermille(u64),
    BytesPerSecond(u64),
}

#[derive(Clone, Debug, Default)]
struct Link {
    cuts: u32,
    clogs: u32,
    /// The rates in bytes per second to which faults limit this link. The lowest applies.
    rates: Vec<u64>,
    /// The effects of gradual faults, by the number of the planned fault.
    impairments: BTreeMap<u64, Impairment>,
    lanes: [LaneState; Lane::ALL.len()],
}

#[derive(Clone, Copy, Debug, Default)]
struct LaneState {
    in_flight: u32,
    latest_arrival: MonoTime,
    /// The time at which the last packet will have left, if the link has a rate.
    busy_until: MonoTime,
}

#[derive(Clone, Debug)]
pub(crate) struct Network {
    nodes: u64,
    /// The matrix of links, with one row for each sender.
    links: Vec<Link>,
    faults: LinkFaults,
    /// Temporary link faults, by the number of the planned fault. The last one applies.
    temporary_faults: Vec<(u64, LinkFaults)>,
    /// The time by which all packets that were sent so far have arrived.
    pub(crate) last_arrival: MonoTime,
}

impl Network {
    pub(crate) fn new(nodes: u64, faults: LinkFaults) -> Network {
        let links = vec![Link::default(); usize::try_from(nodes * nodes).unwrap_or(0)];
        Network { nodes, links, faults, temporary_faults: Vec::new(), last_arrival: MonoTime::default() }
    }

    fn place(&self, (from, to): (NodeId, NodeId)) -> usize {
        assert!((1..=self.nodes).contains(&from.0) && (1..=self.nodes).contains(&to.0), "no link {from} → {to}");
        ((from.0 - 1) * self.nodes + to.0 - 1) as usize
    }

    fn link_mut(&mut self, link: (NodeId, NodeId)) -> &mut Link {
        let place = self.place(link);
        &mut self.links[place]
    }

    pub(crate) fn set_faults(&mut self, faults: LinkFaults) {
        self.faults = faults;
    }

    pub(crate) fn begin_link_faults(&mut self, number: u64, faults: LinkFaults) {
        self.temporary_faults.push((number, faults));
    }

    pub(crate) fn end_link_faults(&mut self, number: u64) {
        self.temporary_faults.retain(|(other, _)| *other != number);
    }

    pub(crate) fn faults(&self) -> &LinkFaults {
        self.temporary_faults.last().map_or(&self.faults, |(_, faults)| faults)
    }

    /// Adds a cut. Returns true if the link worked before.
    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) -> bool {
        let link = self.link_mut((from, to));
        link.cuts += 1;
        link.cuts == 1
    }

    /// Removes a cut. Returns true if the link works again.
    pub(crate) fn restore_link(&mut self, from: NodeId, to: NodeId) -> bool {
        let link = self.link_mut((from, to));
        let was_cut = link.cuts > 0;
        link.cuts = link.cuts.saturating_sub(1);
        was_cut && link.cuts == 0
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.links[self.place((from, to))].cuts > 0
    }

    pub(crate) fn clog(&mut self, from: NodeId, to: NodeId) {
        self.link_mut((from, to)).clogs += 1;
    }

    /// Removes a clog. Returns true if the link is free again.
    pub(crate) fn unclog(&mut self, from: NodeId, to: NodeId) -> bool {
        let link = self.link_mut((from, to));
        let was_clogged = link.clogs > 0;
        link.clogs = link.clogs.saturating_sub(1);
        was_clogged && link.clogs == 0
    }

    pub(crate) fn is_clogged(&self, from: NodeId, to: NodeId) -> bool {
        self.links[self.place((from, to))].clogs > 0
    }

    /// Limits one link to this many bytes per second.
    pub(crate) fn limit_rate(&mut self, from: NodeId, to: NodeId, bytes_per_second: u64) {
        self.link_mut((from, to)).rates.push(bytes_per_second);
    }

    /// Removes one rate limit from a link. Queued packets keep their times.
    pub(crate) fn lift_rate(&mut self, from: NodeId, to: NodeId, bytes_per_second: u64) {
        let rates = &mut self.link_mut((from, to)).rates;
        if let Some(place) = rates.iter().position(|rate| *rate == bytes_per_second) {
            rates.swap_remove(place);
        }
    }

    /// Sets the effect of a gradual fault on one link.
    pub(crate) fn impair(&mut self, link: (NodeId, NodeId), number: u64, impairment: Impairment) {
        self.link_mut(link).impairments.insert(number, impairment);
    }

    pub(crate) fn end_impairment(&mut self, link: (NodeId, NodeId), number: u64) {
        self.link_mut(link).impairments.remove(&number);
    }

    /// Whether this link has a rate limit, a delay or a loss of its own.
    pub(crate) fn is_slow(&self, from: NodeId, to: NodeId) -> bool {
        let link = &self.links[self.place((from, to))];
        !link.rates.is_empty() || !link.impairments.is_empty()
    }

    /// Returns the shortest delay of a link.
    pub(crate) fn delay_min(&self, from: NodeId, to: NodeId) -> Duration {
        Duration::from_micros(self.faults_of(from, to).delay.least_us)
    }

    /// Returns a link's rate in bytes per second, or `None` if transmission takes no time.
    pub(crate) fn rate(&self, from: NodeId, to: NodeId) -> Option<u64> {
        self.faults_of(from, to).bytes_per_second
    }

    /// Returns the faults that all links share, combined with the faults of this link.
    fn faults_of(&self, from: NodeId, to: NodeId) -> LinkFaults {
        let (link, mut faults) = (&self.links[self.place((from, to))], *self.faults());
        let rates = link.rates.iter().map(|rate| Impairment::BytesPerSecond(*rate));
        for impairment in link.impairments.values().copied().chain(rates) {
            match impairment {
                Impairment::Delay(delay) => {
                    let us = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX / 4);
                    faults.delay = SpanUs::new(faults.delay.least_us + us, faults.delay.most_us + us);
                }
                Impairment::LossPermille(loss) => faults.loss_permille = faults.loss_permille.max(loss),
                Impairment::BytesPerSecond(rate) => {
                    faults.bytes_per_second = Some(faults.bytes_per_second.map_or(rate, |other| other.min(rate)));
                }
            }
        }
        faults
    }

    /// Returns the time at which the last packet sent on this link will have left the sender.
    pub(crate) fn drains_at(&self, from: NodeId, to: NodeId) -> MonoTime {
        self.links[self.place((from, to))].lanes.iter().map(|lane| lane.busy_until).max().unwrap_or_default()
    }

    /// Returns for how long a delayed packet blocks one of the link's ordered lanes from `now` on. The time that packets wait
    /// for the link's rate does not count.
    pub(crate) fn blocked_for(&self, from: NodeId, to: NodeId, now: MonoTime) -> Duration {
        let lanes = self.links[self.place((from, to))].lanes.iter();
        lanes.map(|lane| lane.latest_arrival.since(lane.busy_until.max(now))).max().unwrap_or_default()
    }

    pub(crate) fn restore_links(&mut self) {
        for link in &mut self.links {
            (link.cuts, link.clogs) = (0, 0);
            link.rates.clear();
            link.impairments.clear();
            // New packets need not wait for delayed packets.
            for lane in &mut link.lanes {
                (lane.latest_arrival, lane.busy_until) = (MonoTime::default(), MonoTime::default());
            }
        }
        self.temporary_faults.clear();
    }

    pub(crate) fn has_no_cuts(&self) -> bool {
        self.links.iter().all(|link| link.cuts == 0)
    }

    /// Sends a packet of this size. The size matters only if the link has a rate.
    pub(crate) fn send(
        &mut self,
        link: (NodeId, NodeId, Lane),
        bytes: usize,
        now: MonoTime,
        random: &mut SeededRandom,
    ) -> SendOutcome {
        let (from, to, lane) = link;
        let faults = self.faults_of(from, to);
        if self.is_cut(from, to) || random.below(1000) < faults.loss_permille {
            return SendOutcome::Lost;
        }
        let duplicated = random.below(1000) < faults.duplicate_permille;
        let link = self.link_mut((from, to));
        if link.lanes[lane as usize].in_flight >= faults.in_flight_max {
            return SendOutcome::LinkFull;
        }
        let sent = link.transmit(lane, bytes, now, faults.bytes_per_second);
        let lane = &mut link.lanes[lane as usize];
        let first = lane.add_packet(sent, &faults, random);
        let second =
            (duplicated && lane.in_flight < faults.in_flight_max).then(|| lane.add_packet(sent, &faults, random));
        self.last_arrival = self.last_arrival.max(first).max(second.unwrap_or(first));
        SendOutcome::Arrives(first, second)
    }

    pub(crate) fn remove_packet(&mut self, from: NodeId, to: NodeId, lane: Lane) {
        let lane = &mut self.link_mut((from, to)).lanes[lane as usize];
        assert!(lane.in_flight > 0, "more messages leave {from} → {to} than were sent");
        lane.in_flight -= 1;
    }

    /// Counts a copy that a script has made.
    pub(crate) fn add_copy(&mut self, from: NodeId, to: NodeId, lane: Lane) {
        self.link_mut((from, to)).lanes[lane as usize].in_flight += 1;
    }
}

impl Link {
    /// Returns when a packet has left the sender: after everything that was sent before in its lane or a more urgent one.
    fn transmit(&mut self, lane: Lane, bytes: usize, now: MonoTime, rate: Option<u64>) -> MonoTime {
        let Some(bytes_per_second) = rate else { return now };
        let place = lane as usize;
        let free_at = self.lanes[..=place].iter().map(|lane| lane.busy_until).fold(now, MonoTime::max);
        let sent = free_at + Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_second);
        self.lanes[place].busy_until = sent;
        sent
    }
}

impl LaneState {
    fn add_packet(&mut self, sent: MonoTime, faults: &LinkFaults, random: &mut SeededRandom) -> MonoTime {
        self.in_flight += 1;
        let due = sent + faults.draw_delay(random);
        if !faults.in_order {
            return due;
        }
        self.latest_arrival = self.latest_arrival.max(due);
        self.latest_arrival
    }
}

impl LinkFaults {
    /// Returns about the longest delay of a spike, or zero if there are no spikes.
    pub(crate) fn spike_max(&self) -> Duration {
        let usual_us = self.delay.most_us + self.tail_mean_us;
        Duration::from_micros(if self.spikes_permille > 0 { usual_us * 100 } else { 0 })
    }

    fn draw_delay(&self, random: &mut SeededRandom) -> Duration {
        let mut delay = self.delay.draw(random);
        if self.tail_mean_us > 0 {
            delay += Duration::from_micros(delay::exponential_us(self.tail_mean_us, random));
        }
        if self.spikes_permille > 0 && random.below(1000) < self.spikes_permille {
            let times = 10 + random.below(91);
            delay *= u32::try_from(times).unwrap_or(u32::MAX);
        }
        delay.min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests;
