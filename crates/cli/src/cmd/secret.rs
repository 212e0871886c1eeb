//! `proffer secret`

use std::io::Read;

use proffer_client::access::{self, DeleteSecret, Order, PutSecret};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::Cluster;
use crate::args::access::SecretVerb;
use crate::fail::{Code, Failure};
use crate::render::{Cell, Out, text};

/// The largest value that the masters store.
const VALUE_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn secret(cluster: &Cluster, verb: SecretVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        SecretVerb::Put { secret } => {
            let value = read(std::io::stdin().lock())?;
            let (role, name) = (secret.role.to_string(), secret.name);
            let order = PutSecret { role: role.clone(), name: name.clone(), value: value.to_vec().into() };
            access::change(&cluster.admin, Order::PutSecret(order)).await?;
            out.said(
                &json!({ "role": role, "name": name, "bytes": value.len() }),
                &format!("stored {role}/{name}"),
            )
        }
        SecretVerb::List => {
            let secrets = access::list_secrets(&cluster.admin).await?;
            let record = |secret: &access::Secret| {
                let changed = text::time(secret.changed_ms);
                json!({ "role": secret.role, "name": secret.name, "version": secret.version, "changed_at": changed })
            };
            let now_ms = text::now_ms();
            let row = |secret: &access::Secret| {
                let name = text::clean(&format!("{}/{}", secret.role, secret.name));
                vec![
                    Cell::new(name),
                    Cell::new(secret.version),
                    Cell::new(text::age(secret.changed_ms, now_ms)),
                ]
            };
            let table = out.table(&["SECRET", "VERSION", "AGE"], &[], secrets.iter().map(row).collect());
            out.said(&json!({ "secrets": secrets.iter().map(record).collect::<Vec<Value>>() }), &table)
        }
        SecretVerb::Delete { secret, yes } => {
            let (role, name) = (secret.role.to_string(), secret.name);
            let users = super::used_by::report(cluster, "secret", &format!("{role}/{name}"), !yes).await?;
            let order = DeleteSecret { role: role.clone(), name: name.clone() };
            access::change(&cluster.admin, Order::DeleteSecret(order)).await?;
            out.said(
                &json!({ "role": role, "name": name, "deleted": true, "used_by": users }),
                &format!("deleted {role}/{name}"),
            )
        }
    }
}

fn read(input: impl Read) -> Result<Zeroizing<Vec<u8>>, Failure> {
    // Never grows, which would leave copies behind.
    let mut value = Zeroizing::new(Vec::with_capacity(VALUE_BYTES_MAX + 1));
    let read = input.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value);
    read.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot read the value from standard input: {error}"))
    })?;
    let wrong = |what: &str| {
        Err(Failure::new(Code::Usage, what)
            .next("pass the value itself: proffer secret put ROLE/NAME < file"))
    };
    match value.len() {
        0 => wrong("standard input is empty"),
        length if length > VALUE_BYTES_MAX => wrong("the value is larger than 64 KiB"),
        _ => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_taken_byte_for_byte_up_to_its_limit() {
        assert_eq!(&**read(&b"a\0\n"[..]).expect("a value"), b"a\0\n");
        assert_eq!(read(&vec![7; VALUE_BYTES_MAX][..]).expect("a value").len(), VALUE_BYTES_MAX);
        assert!(read(&vec![7; VALUE_BYTES_MAX + 1][..]).is_err() && read(&b""[..]).is_err());
    }
}
