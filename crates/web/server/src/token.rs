//! The secret in each form, without which it changes nothing: another website can send a form, but cannot read one.

use proffer_types::ErrorReason;
use sha2::{Digest, Sha256};

use super::problem::Problem;

/// Makes tokens and recognises them. Those of another process are unknown: a page that was open while the leader changed
/// must be loaded again.
#[derive(Clone)]
pub(super) struct Tokens([u8; 32]);

impl Tokens {
    pub(super) fn new() -> Self {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).expect("the system's random numbers never run out");
        Self(secret)
    }

    /// A token for the forms of one page.
    pub(super) fn mint(&self) -> String {
        let nonce = getrandom::u64().expect("the system's random numbers never run out");
        let nonce = format!("{nonce:016x}");
        format!("{nonce}{}", self.seal(&nonce))
    }

    /// Checks the token of a form for `path`. Returns the id of its request, which is the same if it is sent twice.
    pub(super) fn check(&self, token: &str, path: &str) -> Result<[u8; 16], Problem> {
        let known = token.split_at_checked(16).is_some_and(|(nonce, seal)| self.seal(nonce) == seal);
        if !known {
            let problem = Problem::new(
                403,
                ErrorReason::StaleForm,
                "the form has expired, or comes from another website",
            );
            return Err(problem.advice("reload the page and retry"));
        }
        let digest = Sha256::new().chain_update(self.0).chain_update(token).chain_update(path).finalize();
        let mut id = [0; 16];
        id.copy_from_slice(&digest[..16]);
        Ok(id)
    }

    fn seal(&self, nonce: &str) -> String {
        let digest = Sha256::new().chain_update(self.0).chain_update(nonce).finalize();
        digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_tokens_count_and_one_form_is_one_request() {
        let tokens = Tokens::new();
        let token = tokens.mint();
        let first = tokens.check(&token, "/a").unwrap();
        assert_eq!(tokens.check(&token, "/a").unwrap(), first);
        assert_ne!(tokens.check(&token, "/b").unwrap(), first);
        assert_ne!(tokens.check(&tokens.mint(), "/a").unwrap(), first);
        for wrong in ["", "x", &token[1..], &Tokens::new().mint(), "ößößößößößöß"] {
            assert_eq!(tokens.check(wrong, "/a").unwrap_err().status, 403, "{wrong}");
        }
    }
}
