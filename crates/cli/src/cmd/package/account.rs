//! Gives a package credentials for one that it requires.

use proffer_client::access::{self, Order, PutSecret};
use proffer_packages::Package;
use proffer_packages::client::Account;
use proffer_packages::plan::records::Detail;

use super::installed;
use crate::cmd::Cluster;
use crate::fail::Failure;

/// Creates an account in `provider`, and returns the secret in `role` that has its credentials.
pub(super) async fn create(
    cluster: &Cluster,
    provider: &Detail,
    account: &Account,
    (name, role): (&str, &str),
) -> Result<String, Failure> {
    let package = Package::from_files(provider.files.clone())?;
    let words = [&account.command[..], &["--".into(), name.into()]].concat();
    let parsed = installed::parse(&provider.summary.name, &package, &words)?;
    let value = installed::output(cluster, provider, &parsed).await? + "\n";
    let name = format!("{}-credentials", package.about().name);
    let order = PutSecret { role: role.into(), name: name.clone(), value: value.into_bytes().into() };
    access::change(&cluster.admin, Order::PutSecret(order)).await?;
    Ok(format!("{role}/{name}"))
}
