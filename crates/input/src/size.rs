//! Reads sizes, such as `4096`, `64k` or `1.5 GiB`.
//!
//! A number without a unit has the unit of its setting. All units are powers of 1,024, like the `mb` in the settings' names.

const MIB: u64 = 1 << 20;

/// The error of a text that is no size, or is no whole number of the setting's unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a whole number of {unit}, or a size with a unit, such as 512MiB or 2GiB")]
pub struct SizeError {
    unit: &'static str,
}

/// Returns a size in bytes.
///
/// # Errors
/// [`SizeError`].
pub fn bytes(text: &str) -> Result<u64, SizeError> {
    count(text, 1).ok_or(SizeError { unit: "bytes" })
}

/// Returns a size in MiB.
///
/// # Errors
/// [`SizeError`].
pub fn mebibytes(text: &str) -> Result<u64, SizeError> {
    count(text, MIB).ok_or(SizeError { unit: "MiB" })
}

fn count(text: &str, unit_bytes: u64) -> Option<u64> {
    let text = text.trim();
    // Without a unit there is no fraction either: in many countries, 1.000 is a thousand.
    if !text.ends_with(char::is_alphabetic) {
        return text.parse().ok();
    }
    let bytes = parse_size::Config::new().with_binary().parse_size(text).ok()?;
    bytes.is_multiple_of(unit_bytes).then_some(bytes / unit_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_overrides_the_unit_of_the_setting() {
        for (text, expected) in [("300", 300), ("1G", 1024), ("2GiB", 2048), ("1.5 gb", 1536), ("512Mi", 512)] {
            assert_eq!(mebibytes(text), Ok(expected), "{text}");
        }
        assert_eq!(["4096", "4k", "4096B"].map(bytes), [Ok(4096); 3]);
    }

    #[test]
    fn a_size_is_neither_rounded_nor_guessed() {
        for text in ["", "G", "100k", "1.000", "1,5G", "-1G", "1x", "100Mbit", "99999999999T"] {
            assert!(mebibytes(text).is_err(), "{text}");
        }
    }
}
