//! Cluster-wide settings.

use proffer_types::call::Call;
use proffer_types::settings::{Name, SettingOrder};

use super::admin::admin_id;
use crate::admin::v1 as pb;
use crate::malformed::{Malformed, Path, parse};

/// An operator changes a setting.
pub fn set_setting(request: pb::SetSettingRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let call = admin_id(request.call, problems)?;
        let Some(name) = Name::from_name(&request.name) else {
            return problems.invalid(
                Path::Root.field("name"),
                "is not a setting: `proffer cluster settings` lists them",
            );
        };
        let value = name
            .normalize(&request.value)
            .map_or_else(|why| problems.invalid(Path::Root.field("value"), why), Some)?;
        Some(Call::SetSetting {
            call,
            order: SettingOrder { name, value: Some(value), is_import: request.is_import },
        })
    })
}
