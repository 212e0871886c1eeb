//! The parts of an executor's status that travel from the relay to the master as the data of a native status.

use prost::Message;

use crate::v1::executor::StatusDetails;

/// Tells details from an executor's own data, which older relays pass on as it is.
const MAGIC: &[u8] = b"\0proffer.mesos.StatusDetails\0";

impl StatusDetails {
    /// The data of a native status. It is the executor's own data if there is nothing else to carry.
    pub fn to_data(&self) -> Vec<u8> {
        let is_plain = *self == Self { data: self.data.clone(), ..Self::default() };
        match is_plain && !self.data().starts_with(MAGIC) {
            true => self.data().to_vec(),
            false => [MAGIC, &self.encode_to_vec()].concat(),
        }
    }

    /// The inverse of [`Self::to_data`].
    pub fn from_data(data: &[u8]) -> Self {
        let details = data.strip_prefix(MAGIC).and_then(|rest| Self::decode(rest).ok());
        details.unwrap_or_else(|| Self { data: (!data.is_empty()).then(|| data.to_vec()), ..Self::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_wrapped_only_when_needed_and_always_survives() {
        let plain = StatusDetails { data: Some(b"out".to_vec()), ..Default::default() };
        let more = StatusDetails { message: Some("why".into()), ..plain.clone() };
        let lookalike = StatusDetails { data: Some(more.to_data()), ..Default::default() };
        assert_eq!(plain.to_data(), b"out");
        for details in [StatusDetails::default(), plain, more, lookalike] {
            assert_eq!(StatusDetails::from_data(&details.to_data()), details);
        }
    }
}
