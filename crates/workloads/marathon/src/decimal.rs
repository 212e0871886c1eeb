//! Exact decimal numbers. With doubles, 100 × 0.07 rounds up to 8.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::invalid::quote;

const PLACES: u32 = 15;
const SCALE: u128 = 10u128.pow(PLACES);

/// A number from 0 to 10¹², with at most 15 significant digits and 15 decimal places.
///
/// Every such number survives a JSON library that uses doubles. Further digits are rounded off, so a generated
/// `0.30000000000000004` is 0.3.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Decimal(u128);

impl Decimal {
    /// 0.
    pub const ZERO: Self = Self(0);
    /// 1.
    pub const ONE: Self = Self(SCALE);

    /// A whole number.
    pub const fn whole(number: u32) -> Self {
        Self(number as u128 * SCALE)
    }

    /// `thousandths` / 1000.
    pub const fn milli(thousandths: u32) -> Self {
        Self(thousandths as u128 * (SCALE / 1000))
    }

    /// ⌈self × n⌉, saturating.
    pub fn mul_ceil(self, n: u64) -> u64 {
        u64::try_from(self.0.saturating_mul(n.into()).div_ceil(SCALE)).unwrap_or(u64::MAX)
    }

    /// ⌊self × n⌋, saturating.
    pub fn mul_floor(self, n: u64) -> u64 {
        u64::try_from(self.0.saturating_mul(n.into()) / SCALE).unwrap_or(u64::MAX)
    }

    /// Thousandths, rounded up: CPUs as milli-CPUs, or seconds as milliseconds.
    pub fn to_milli(self) -> u64 {
        self.mul_ceil(1000)
    }

    /// MiB as bytes, rounded up.
    pub fn mib_to_bytes(self) -> u64 {
        self.mul_ceil(1 << 20)
    }

    /// The nearest double, for output.
    pub fn to_f64(self) -> f64 {
        self.to_string().parse().expect("digits and a point are a valid double")
    }

    /// The decimal that `number` was written as.
    pub fn from_f64(number: f64) -> Result<Self, String> {
        if !(0.0..=1e12).contains(&number) {
            return Err(format!("got {number:?}, expected a number from 0 to 1000000000000"));
        }
        let text = format!("{:.14e}", number.abs());
        let (digits, exponent) = text.split_once('e').expect("the format has an exponent");
        let digits: u128 = digits.replace('.', "").parse().expect("the format has 15 digits");
        let shift = exponent.parse::<i32>().expect("the exponent is an integer") + PLACES as i32 - 14;
        let power = 10u128.pow(shift.unsigned_abs().min(30));
        Ok(Self(if shift >= 0 { digits * power } else { digits.div_ceil(power) }))
    }
}

impl FromStr for Decimal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::from_f64(text.trim().parse().map_err(|_| format!("{} is not a number", quote(text)))?)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:015}", self.0 / SCALE, self.0 % SCALE);
        f.pad(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl fmt::Debug for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Decimal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_multiple_of(SCALE) {
            serializer.serialize_u64(self.mul_floor(1))
        } else {
            serializer.serialize_f64(self.to_f64())
        }
    }
}

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_f64(f64::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
