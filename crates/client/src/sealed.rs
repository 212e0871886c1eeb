//! Values that the masters encrypt for a role, so that their data directories do not reveal them.

use proffer_types::{Role, TaskSpec, record};
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::scheduler::v1::scheduler_service_client::SchedulerServiceClient;
pub use proffer_wire::sealed::{from_text, to_text};
use proffer_wire::sealed::{is_sealable, split};

use crate::admin::Error;
use crate::channel::RECEIVE_BYTES_MAX;
use crate::core::RefusedKind;
use crate::scheduler::Handle;

/// The result of [`Handle::seal`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Sealed {
    /// The encrypted values, in order.
    Values(Vec<Vec<u8>>),
    /// The cluster is not secured, so it has no keys.
    Insecure,
    /// An upgrade is not finished, or a master has no keys yet.
    NotYet,
}

/// The role for which a value claims to be sealed; `None` if it is not sealed. [`Handle::unseal`] verifies the claim.
pub fn role_of(value: &[u8]) -> Option<&str> {
    split(value).map(|(role, _)| role)
}

impl Handle {
    /// Encrypts values, so that only accounts that may launch tasks in `role` can decrypt them.
    pub async fn seal(&self, role: &Role, values: Vec<Vec<u8>>) -> Result<Sealed, Error> {
        let request =
            pb::SealRequest { role: role.to_string(), values: values.into_iter().map(Into::into).collect() };
        let call = |channel| {
            let mut client =
                SchedulerServiceClient::new(channel).max_decoding_message_size(2 * RECEIVE_BYTES_MAX);
            let request = request.clone();
            async move { client.seal(request).await }
        };
        Ok(match self.admin.ask_any("encrypt values", call).await {
            Ok(response) if response.sealed => {
                Sealed::Values(response.values.into_iter().map(Into::into).collect())
            }
            Ok(response) if response.secured => Sealed::NotYet,
            Ok(_) => Sealed::Insecure,
            Err(Error::Refused { refused, .. }) if refused.kind == RefusedKind::Unimplemented => {
                Sealed::NotYet
            }
            Err(error) => return Err(error),
        })
    }

    #[doc(hidden)]
    pub async fn certificates(
        &self,
        request: pb::GetCertificatesRequest,
    ) -> Result<pb::GetCertificatesResponse, Error> {
        let call = |channel| {
            let (mut client, request) = (SchedulerServiceClient::new(channel), request.clone());
            async move { client.get_certificates(request).await }
        };
        self.admin.ask_any("read the edge proxy's certificates", call).await
    }

    /// Decrypts a result of [`Handle::seal`]. It is refused with `UNSEALABLE` if the cluster does not have its key.
    pub async fn unseal(&self, value: &[u8]) -> Result<Vec<u8>, Error> {
        let request = pb::UnsealRequest { value: value.to_vec().into() };
        let call = |channel| {
            let mut client =
                SchedulerServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX);
            let request = request.clone();
            async move { client.unseal(request).await }
        };
        Ok(self.admin.ask_any("decrypt a value", call).await?.value.into())
    }

    /// The spec with its files and variables encrypted, except for `PORT…`; `None` unless the cluster can encrypt. A task in
    /// `role` gets them decrypted. The result is larger, and its size is what counts towards the limits of a spec.
    pub async fn seal_spec(&self, role: &Role, spec: &TaskSpec) -> Result<Option<TaskSpec>, Error> {
        Ok(self.seal_record(role, record::TaskSpec::from_frozen(spec)).await?.map(|spec| spec.to_frozen()))
    }

    #[doc(hidden)]
    pub async fn seal_record(
        &self,
        role: &Role,
        mut spec: record::TaskSpec,
    ) -> Result<Option<record::TaskSpec>, Error> {
        let variables = spec.env.iter_mut().filter(|(name, _)| is_sealable(name)).map(|(_, value)| value);
        let (variables, files) = (Vec::from_iter(variables), &mut spec.container.files);
        let texts = variables.iter().map(|value| value.as_bytes().to_vec());
        let values = texts.chain(files.iter().map(|file| file.content.to_vec())).collect();
        let Sealed::Values(values) = self.seal(role, values).await? else { return Ok(None) };
        let mut values = values.into_iter();
        variables.into_iter().zip(&mut values).for_each(|(variable, value)| *variable = to_text(&value));
        files.iter_mut().zip(values).for_each(|(file, value)| file.content = value);
        Ok(Some(spec))
    }
}
