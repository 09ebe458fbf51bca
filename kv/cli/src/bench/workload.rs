//! The operations and values of the load.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::keys::{Distribution, Keys, THETA, zipfian};

/// The maximum number of keys in a scan. Each number up to it is equally likely, as in YCSB.
const SCAN_KEYS_MAX: u64 = 100;
/// The largest value that the service takes, in bytes.
const VALUE_BYTES_MAX: u32 = kv_api::KvLimits::APPLIED.value_bytes_max as u32;
/// Values are slices of this many random bytes, so that the store cannot compress them.
const NOISE_BYTES: usize = 64 << 10;

/// The core workloads of YCSB (Cooper et al. 2010).
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ycsb {
    /// 50 % gets, 50 % puts; zipfian
    A,
    /// 95 % gets, 5 % puts; zipfian
    B,
    /// Gets only; zipfian
    C,
    /// 95 % gets of the latest keys, 5 % inserts
    D,
    /// 95 % scans of up to 100 keys, 5 % inserts; zipfian
    E,
    /// 50 % gets, 50 % read-modify-writes; zipfian
    F,
}

impl Ycsb {
    pub(super) fn mix(self) -> Mix {
        match self {
            Ycsb::A => Mix::of_gets(50),
            Ycsb::B => Mix::of_gets(95),
            Ycsb::C => Mix::of_gets(100),
            Ycsb::D => Mix { gets: 95, inserts: true, ..Mix::default() },
            Ycsb::E => Mix { scans: 95, inserts: true, ..Mix::default() },
            Ycsb::F => Mix { gets: 50, rmws: 50, ..Mix::default() },
        }
    }

    pub(super) fn distribution(self) -> Distribution {
        if self == Ycsb::D { Distribution::Latest } else { Distribution::YCSB }
    }
}

/// Percentages of operations; the rest are puts, or inserts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mix {
    pub(super) gets: u8,
    pub(super) scans: u8,
    pub(super) rmws: u8,
    pub(super) inserts: bool,
}

impl Mix {
    pub(super) fn of_gets(percent: u8) -> Mix {
        Mix { gets: percent, ..Mix::default() }
    }

    pub(super) fn reads(self) -> bool {
        self.gets + self.scans + self.rmws > 0
    }

    pub(super) fn writes(self) -> bool {
        self.gets + self.scans < 100
    }
}

/// One operation, on keys by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Put(u64),
    /// Writes a new key.
    Insert(u64),
    Get(u64),
    /// Removes a key, after the load.
    Delete(u64),
    /// Reads a number of keys from this one on.
    Scan(u64, u64),
    /// Reads a key, and writes it if it has not changed.
    ReadModifyWrite(u64),
}

impl Operation {
    /// Returns the kind under which reports count the operation.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Operation::Put(_) | Operation::Insert(_) => "put",
            Operation::Get(_) => "get",
            Operation::Delete(_) => "delete",
            Operation::Scan(..) => "scan",
            Operation::ReadModifyWrite(_) => "rmw",
        }
    }
}

/// Sizes of values in bytes: `256`, `64..1024` or `zipfian:64..4096`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    min: u32,
    pub(super) max: u32,
    /// Small values are frequent; otherwise every size is equally likely.
    zipfian: bool,
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Sizes, String> {
        let number =
            |text: &str| input::size::bytes(text).ok()?.try_into().ok().filter(|bytes| *bytes <= VALUE_BYTES_MAX);
        let lowercase = text.to_ascii_lowercase();
        let (zipfian, range) = lowercase.strip_prefix("zipfian:").map_or((false, text), |range| (true, range));
        let sizes = match range.split_once("..") {
            None if zipfian => None,
            None => number(range).map(|bytes| (bytes, bytes)),
            Some((min, max)) => number(min).zip(number(max)).filter(|(min, max)| min <= max),
        };
        sizes.map(|(min, max)| Sizes { min, max, zipfian }).ok_or_else(|| {
            format!(
                "'{text}' is not a size; give bytes up to {VALUE_BYTES_MAX}, as 256, a range, as 64..1024, or zipfian:64..1024"
            )
        })
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Sizes { min, max, .. } if min == max => write!(f, "{min}"),
            Sizes { min, max, zipfian: true } => write!(f, "zipfian:{min}..{max}"),
            Sizes { min, max, .. } => write!(f, "{min}..{max}"),
        }
    }
}

/// Draws operations and values.
pub(super) struct Workload {
    mix: Mix,
    pub(super) keys: Keys,
    sizes: Sizes,
    noise: Bytes,
}

impl Workload {
    pub(super) fn new(mix: Mix, keys: Keys, sizes: Sizes, rng: &mut SmallRng) -> Workload {
        let mut noise = vec![0_u8; NOISE_BYTES + sizes.max as usize];
        rng.fill(&mut noise[..]);
        Workload { mix, keys, sizes, noise: noise.into() }
    }

    pub(super) fn operation(&self, rng: &mut SmallRng) -> Operation {
        let Mix { gets, scans, rmws, inserts } = self.mix;
        match rng.random_range(0..100) {
            point if point < gets => Operation::Get(self.keys.draw(rng)),
            point if point < gets + scans => Operation::Scan(self.keys.draw(rng), rng.random_range(1..=SCAN_KEYS_MAX)),
            point if point < gets + scans + rmws => Operation::ReadModifyWrite(self.keys.draw(rng)),
            _ if inserts => Operation::Insert(self.keys.insert()),
            _ => Operation::Put(self.keys.draw(rng)),
        }
    }

    pub(super) fn value_size(&self, rng: &mut SmallRng) -> usize {
        let Sizes { min, max, zipfian: is_zipfian } = self.sizes;
        if is_zipfian {
            min as usize + zipfian(u64::from(max - min) + 1, THETA, rng) as usize
        } else {
            rng.random_range(min..=max) as usize
        }
    }

    pub(super) fn value(&self, rng: &mut SmallRng) -> Bytes {
        let (size, start) = (self.value_size(rng), rng.random_range(0..NOISE_BYTES));
        self.noise.slice(start..start + size)
    }

    /// Returns the value with this number. It has the largest size.
    pub(super) fn nth_value(&self, number: usize) -> Bytes {
        let start = number % NOISE_BYTES;
        self.noise.slice(start..start + self.sizes.max as usize)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rand::SeedableRng;

    use super::*;

    fn operations(workload: Ycsb, seed: u64) -> Vec<Operation> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let keys = Keys::new(100, workload.distribution());
        let workload = Workload::new(workload.mix(), keys, "16".parse().unwrap(), &mut rng);
        (0..10_000).map(|_| workload.operation(&mut rng)).collect()
    }

    #[test]
    fn a_seed_repeats_the_workload() {
        assert_eq!(operations(Ycsb::A, 3), operations(Ycsb::A, 3));
        assert_ne!(operations(Ycsb::A, 3), operations(Ycsb::A, 4));
    }

    #[test]
    fn every_ycsb_workload_has_its_mix() {
        for (workload, kind, expected) in [
            (Ycsb::A, "get", 50_usize),
            (Ycsb::A, "put", 50),
            (Ycsb::B, "get", 95),
            (Ycsb::C, "get", 100),
            (Ycsb::D, "get", 95),
            (Ycsb::E, "scan", 95),
            (Ycsb::F, "rmw", 50),
            (Ycsb::F, "put", 0),
        ] {
            let found = operations(workload, 1).iter().filter(|operation| operation.kind() == kind).count() / 100;
            assert!(expected.abs_diff(found) <= 2, "{workload:?}: {found} % {kind}, not {expected} %");
        }
    }

    #[test]
    fn inserts_are_new_keys_and_scans_have_up_to_a_hundred() {
        let (mut inserted, mut longest) = (100, 0);
        for operation in operations(Ycsb::E, 1) {
            match operation {
                Operation::Insert(key) => {
                    assert_eq!(key, inserted);
                    inserted += 1;
                }
                Operation::Scan(first, keys) => {
                    assert!(first < 100 && keys > 0, "no insert has ended yet");
                    longest = longest.max(keys);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(longest, 100);
    }

    #[test]
    fn values_have_the_sizes_asked_for() {
        let sizes = |text: &str| -> Vec<usize> {
            let mut rng = SmallRng::seed_from_u64(2);
            let keys = Keys::new(1, Distribution::Uniform);
            let workload = Workload::new(Mix::default(), keys, text.parse().unwrap(), &mut rng);
            (0..20_000).map(|_| workload.value(&mut rng).len()).collect()
        };
        assert!(sizes("256").iter().all(|size| *size == 256) && sizes("0").iter().all(|size| *size == 0));
        let uniform = sizes("64..1024");
        let mean = uniform.iter().sum::<usize>() / uniform.len();
        assert!(uniform.contains(&64) && uniform.contains(&1024) && (530..560).contains(&mean), "{mean}");
        let skewed = sizes("zipfian:64..4096");
        let small = skewed.iter().filter(|size| **size < 128).count();
        assert!(small > 8_000 && skewed.iter().all(|size| (64..=4096).contains(size)), "{small}");
    }

    #[test]
    fn a_size_is_parsed_back_from_its_text() {
        for wrong in ["", "-1", "x", "1..", "9..3", "1572865", "zipfian:", "zipfian:9", "64..2000000", "normal:1..2"] {
            let message = wrong.parse::<Sizes>().unwrap_err();
            assert!(message.contains("64..1024") && message.contains(&format!("'{wrong}'")), "{message}");
        }
        for right in ["256", "64..1024", "zipfian:64..4096"] {
            assert_eq!(right.parse::<Sizes>().unwrap().to_string(), right);
        }
    }
}
