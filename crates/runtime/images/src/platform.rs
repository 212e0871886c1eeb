//! Which images run on this machine.

use serde::Deserialize;

use crate::error::printable;

/// What an image was built for. Tools omit any part of it.
#[derive(Default, Deserialize)]
pub(crate) struct Platform {
    pub(crate) os: Option<String>,
    pub(crate) architecture: Option<String>,
    pub(crate) variant: Option<String>,
}

impl Platform {
    fn parts(&self) -> [&str; 3] {
        [&self.os, &self.architecture, &self.variant].map(|part| part.as_deref().unwrap_or_default())
    }

    pub(crate) fn is_unspecified(&self) -> bool {
        self.parts()[1].is_empty()
    }

    /// BuildKit lists attestations as images for `unknown/unknown`.
    pub(crate) fn is_unknown(&self) -> bool {
        self.parts()[..2].contains(&"unknown")
    }

    /// As in `linux/amd64/v3`.
    pub(crate) fn name(&self) -> String {
        printable(self.parts().join("/").trim_end_matches('/'))
    }
}

/// What can run here.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// As in Go: `amd64`, `arm64`.
    pub(crate) architecture: &'static str,
    /// Returns the CPU's x86-64 microarchitecture level, 1 to 4.
    level: fn() -> u8,
}

impl Machine {
    pub(crate) const HERE: Self = Self {
        architecture: match std::env::consts::ARCH.as_bytes() {
            b"x86_64" => "amd64",
            b"aarch64" => "arm64",
            _ => std::env::consts::ARCH,
        },
        level,
    };

    /// How well an image fits, where lower is better; `None` if it cannot run here.
    ///
    /// The baseline variant is preferred, so that all nodes of one architecture run the same image.
    pub(crate) fn rank(&self, platform: &Platform) -> Option<u8> {
        let [os, architecture, variant] = platform.parts().map(str::to_ascii_lowercase);
        if !matches!(os.as_str(), "linux" | "") {
            return None;
        }
        let architecture = match architecture.as_str() {
            "" => return Some(u8::MAX),
            "x86_64" | "x86-64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        if architecture != self.architecture {
            return None;
        }
        match (architecture, variant.trim_start_matches('v')) {
            (_, "") | ("amd64", "1") | ("arm64", "8" | "8.0") => Some(0),
            ("amd64", needed @ ("2" | "3" | "4")) => {
                needed.parse().ok().filter(|needed| *needed <= (self.level)())
            }
            // Cross builds leave the builder's variant in images, as in `amd64/v8`, and Docker runs those.
            _ => Some(u8::MAX - 1),
        }
    }

    pub(crate) fn name(&self) -> String {
        match self.architecture {
            "amd64" => format!("linux/amd64/v{}", (self.level)()),
            other => format!("linux/{other}"),
        }
    }
}

/// The levels are those of the x86-64 psABI.
#[cfg(target_arch = "x86_64")]
fn level() -> u8 {
    macro_rules! has {
        ($($feature:tt)*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
    }
    let levels = [
        has!("cmpxchg16b" "popcnt" "sse3" "ssse3" "sse4.1" "sse4.2"),
        has!("avx" "avx2" "bmi1" "bmi2" "f16c" "fma" "lzcnt" "movbe" "xsave"),
        has!("avx512f" "avx512bw" "avx512cd" "avx512dq" "avx512vl"),
    ];
    levels.into_iter().take_while(|has| *has).fold(1, |level, _| level + 1)
}

#[cfg(not(target_arch = "x86_64"))]
fn level() -> u8 {
    1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The best of some platforms, as in `linux/amd64/v2`.
    fn best<'a>(architecture: &'static str, offered: &[&'a str]) -> Option<&'a str> {
        let machine = Machine { architecture, level: || 3 };
        let rank = |name: &str| {
            let mut parts = name.split('/').map(str::to_owned);
            machine.rank(&Platform { os: parts.next(), architecture: parts.next(), variant: parts.next() })
        };
        let ranked = offered.iter().filter_map(|name| Some((rank(name)?, *name)));
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, name)| name)
    }

    #[test]
    fn the_lowest_variant_that_the_cpu_supports_is_chosen() {
        assert_eq!(best("amd64", &["", "linux/amd64/v3", "linux/amd64"]), Some("linux/amd64"));
        assert_eq!(best("amd64", &["linux/amd64/v4", "linux/amd64/v3"]), Some("linux/amd64/v3"));
        assert_eq!(best("amd64", &["linux/amd64/v4", "windows/amd64", "linux/arm64"]), None);
        assert_eq!(best("amd64", &["", "Linux/x86_64/v8"]), Some("Linux/x86_64/v8"));
        assert_eq!(
            best("arm64", &["linux/arm/v7", "linux/arm64/v9", "linux/arm64/v8.0"]),
            Some("linux/arm64/v8.0")
        );
    }
}
