//! The measured round trips between regions of AWS, so that a plan can name its regions instead of listing them.

/// Where the round trips come from, as a sentence for the report.
pub(crate) const SOURCE: &str = "The round trips between the regions of AWS are the means that the authors of Tempo \
    (Enes et al., EuroSys 2021) measured on 5 June 2020, and published in github.com/vitorenesduarte/fantoch.";

/// Each region with its round trips in ms: to the regions above it, in their order, and last to itself.
#[rustfmt::skip]
const ROUND_TRIPS_MS: [(&str, &[f64]); 17] = [
    ("us-east-1", &[0.3]),
    ("us-east-2", &[10.6, 0.1]),
    ("us-west-1", &[59.9, 50.6, 0.1]),
    ("us-west-2", &[72.5, 48.5, 21.1, 0.3]),
    ("ca-central-1", &[15.1, 24.1, 78.4, 66.0, 0.1]),
    ("sa-east-1", &[113.0, 124.7, 190.2, 180.3, 123.9, 0.2]),
    ("eu-west-1", &[70.5, 84.8, 141.1, 127.3, 72.4, 183.6, 0.1]),
    ("eu-west-2", &[76.5, 85.8, 136.6, 145.2, 88.9, 194.2, 10.5, 0.1]),
    ("eu-west-3", &[78.2, 88.1, 137.7, 150.3, 92.1, 195.9, 16.8, 7.8, 0.1]),
    ("eu-central-1", &[85.6, 96.1, 145.6, 157.6, 99.5, 203.1, 23.8, 14.7, 8.9, 0.1]),
    ("eu-north-1", &[105.1, 113.2, 162.9, 157.1, 114.2, 217.2, 35.6, 26.7, 28.2, 20.0, 0.1]),
    ("eu-south-1", &[94.1, 103.5, 153.2, 171.5, 107.7, 211.6, 31.7, 23.9, 17.2, 9.6, 29.9, 0.1]),
    ("me-south-1", &[193.3, 203.3, 252.6, 260.0, 207.3, 311.0, 132.0, 122.8, 116.6, 122.0, 142.5, 129.2, 0.1]),
    ("ap-south-1", &[181.8, 189.4, 231.1, 223.2, 196.6, 299.5, 118.2, 113.4, 106.8, 111.5, 131.1, 101.8, 34.7, 0.1]),
    ("ap-southeast-1", &[235.8, 220.1, 181.3, 162.7, 221.3, 338.1, 186.6, 170.3, 170.9, 178.0, 195.5, 159.3, 91.2, 63.1, 0.2]),
    ("ap-southeast-2", &[198.0, 187.9, 137.1, 138.5, 195.7, 308.8, 253.7, 273.8, 272.6, 281.9, 294.8, 288.0, 177.4, 143.3, 90.5, 0.1]),
    ("ap-northeast-1", &[152.4, 155.5, 111.7, 100.9, 154.8, 267.9, 204.4, 209.2, 243.6, 243.9, 265.3, 233.1, 171.0, 136.7, 77.0, 104.1, 0.1]),
];

/// Returns the names of all regions.
#[cfg(test)]
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    ROUND_TRIPS_MS.into_iter().map(|(name, _)| name)
}

/// Returns the round trips from one region to each of these regions.
///
/// # Errors
/// If a name is not that of a known region.
pub(super) fn round_trips_ms(from: &str, all: &[&str]) -> Result<Vec<f64>, String> {
    let position = |name: &str| {
        ROUND_TRIPS_MS.iter().position(|(known, _)| *known == name).ok_or_else(|| {
            let known = ROUND_TRIPS_MS.map(|(known, _)| known).join(", ");
            format!("no round trips are known for \"{name}\"; give every region round_trips_ms, or use only: {known}")
        })
    };
    let from = position(from)?;
    all.iter().map(|to| position(to).map(|to| ROUND_TRIPS_MS[from.max(to)].1[from.min(to)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_ends_with_the_region_itself() {
        for (position, (name, row)) in ROUND_TRIPS_MS.iter().enumerate() {
            assert!(row.len() == position + 1 && row[position] < 1.0, "{name}");
        }
    }
}
