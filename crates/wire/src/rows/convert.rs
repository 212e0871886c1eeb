//! Derives the conversions between a row and its message from the row's declaration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proffer_types::demand::Demand;
use proffer_types::discovery::Endpoint;
use proffer_types::event::Group;
use proffer_types::ports::PortMapping;
use proffer_types::{
    AgentId, AttributeValue, FrameworkId, FrameworkInfo, LaunchId, Resources, Role, Status, TaskId, record,
};

use crate::admin::v1 as pb;
use crate::common::v1 as common;
use crate::from_proto::resources::Attributions;
use crate::malformed::{Path, Problems};
use crate::{from_proto, to_proto};

/// A value that is sent as a `P`.
pub(super) trait Field<P>: Sized {
    fn put(&self) -> P;
    /// `name` is the field's, for errors.
    fn take(sent: P, name: &'static str, problems: &mut Problems) -> Option<Self>;
}

/// Declares rows as `pub struct Row = Message, conversion`. A field that has another name in the message, or two, is
/// followed by `= name`.
macro_rules! rows {
    ($($(#[$meta:meta])* pub struct $row:ident = $message:ident $(, $convert:ident)? {
        $($(#[$doc:meta])* pub $field:ident: $type:ty $(= $($sent:ident)+)?,)*
    })*) => {
        $($(#[$meta])* pub struct $row { $($(#[$doc])* pub $field: $type,)* }

        impl Field<pb::$message> for $row {
            fn put(&self) -> pb::$message {
                let mut message = pb::$message::default();
                $(rows!(@put message, self.$field, $field $($($sent)+)?);)*
                message
            }

            fn take(message: pb::$message, _: &'static str, problems: &mut Problems) -> Option<Self> {
                Some(Self { $($field: rows!(@take message, problems, $field $($($sent)+)?),)* })
            }
        })*

        pub(crate) mod to_messages {
            use super::*;
            $($(/// The row as a message.
            pub fn $convert(row: &$row) -> pb::$message { row.put() })?)*
        }

        #[allow(unreachable_pub, reason = "`agent_row` is wrapped, not exported")]
        pub(crate) mod from_messages {
            use super::*;
            $($(/// The message as a row.
            pub fn $convert(message: pb::$message) -> Result<$row, crate::Malformed> {
                crate::malformed::parse(|problems| Field::take(message, "", problems))
            })?)*
        }
    };
    (@put $to:ident, $value:expr, $name:ident) => { $to.$name = Field::put(&$value) };
    (@put $to:ident, $value:expr, $_:ident $($name:ident)+) => { ($($to.$name),+) = Field::put(&$value) };
    (@take $from:ident, $problems:ident, $name:ident) => { Field::take($from.$name, stringify!($name), $problems)? };
    (@take $from:ident, $problems:ident, $_:ident $name:ident) => { rows!(@take $from, $problems, $name) };
    (@take $from:ident, $problems:ident, $field:ident $($name:ident)+) => {
        Field::take(($($from.$name),+), stringify!($field), $problems)?
    };
}
pub(super) use rows;

macro_rules! fields {
    (|$value:ident, $name:ident, $problems:ident| $($type:ty, $sent:ty: $put:expr, $take:expr;)*) => {$(
        #[allow(unused_variables, reason = "most values need no validation")]
        impl Field<$sent> for $type {
            fn put(&self) -> $sent {
                let $value = self;
                $put
            }

            fn take($value: $sent, $name: &'static str, $problems: &mut Problems) -> Option<Self> {
                $take
            }
        }
    )*};
}

const ROOT: Path<'static> = Path::Root;

fields! { |x, name, problems|
    bool, bool: *x, Some(x);
    u32, u32: *x, Some(x);
    u64, u64: *x, Some(x);
    String, String: x.clone(), Some(x);
    Option<u64>, u64: x.unwrap_or(0), Some((x > 0).then_some(x));
    AgentId, u64: x.0, Some(Self(x));
    FrameworkId, u64: x.0, Some(Self(x));
    LaunchId, u64: x.0, Some(Self(x));
    TaskId, String: x.to_string(), from_proto::tasks::task_id(&x, ROOT.field(name), problems);
    Role, String: x.to_string(), from_proto::role(&x, ROOT.field(name), problems);
    Option<IpAddr>, String: x.map(|address| address.to_string()).unwrap_or_default(), Some(x.parse().ok());
    BTreeSet<String>, Vec<String>: x.iter().cloned().collect(), Some(x.into_iter().collect());
    Endpoint, pb::Endpoint: to_proto::endpoint(x), Some(from_proto::discovery::endpoint(x));
    Status, Option<common::Status>:
        Some(to_proto::status(&record::Status::from_frozen(x))),
        from_proto::tasks::status(x, &ROOT.field(name), problems).map(|status| status.to_frozen());
    FrameworkInfo, Option<common::FrameworkInfo>:
        Some(to_proto::framework_info(x)), from_proto::frameworks::framework_info(x, &ROOT.field(name), problems);
    Resources, Vec<common::Resource>:
        to_proto::resources(x), from_proto::resources::resources(x, &ROOT, name, Attributions::Allowed, problems);
    BTreeMap<String, AttributeValue>, Vec<common::Attribute>:
        to_proto::agents::attributes(x), from_proto::agents::attributes(x, &ROOT, problems);
    BTreeMap<Role, Demand>, BTreeMap<String, common::Demand>:
        x.iter().map(|(role, demand)| (role.to_string(), to_proto::demand::demand(demand))).collect(),
        x.into_iter().map(|(role, demand)| {
            let at = ROOT.key(name, &role);
            Some((from_proto::role(&role, at, problems)?, from_proto::demand::demand(demand, &at, problems)?))
        }).collect();
    Option<Group>, (u64, u32):
        x.map_or((0, 0), |group| (group.first.0, group.size)),
        Some((x.0 > 0).then_some(Group { first: LaunchId(x.0), size: x.1 }));
    PortMapping, pb::PublishedPort:
        pb::PublishedPort { host_port: x.host.into(), container_port: x.container.into(), udp: x.udp },
        match (x.host_port.try_into(), x.container_port.try_into()) {
            (Ok(host), Ok(container)) => Some(Self { host, container, udp: x.udp }),
            _ => problems.invalid(ROOT.field(name), "a port must be at most 65535"),
        };
}

impl<P, T: Field<P>> Field<Vec<P>> for Vec<T> {
    fn put(&self) -> Vec<P> {
        self.iter().map(T::put).collect()
    }

    fn take(sent: Vec<P>, name: &'static str, problems: &mut Problems) -> Option<Self> {
        sent.into_iter().map(|item| T::take(item, name, problems)).collect()
    }
}

impl<P, T: Field<P>> Field<Option<P>> for Option<T> {
    fn put(&self) -> Option<P> {
        self.as_ref().map(T::put)
    }

    fn take(sent: Option<P>, name: &'static str, problems: &mut Problems) -> Option<Self> {
        sent.map_or(Some(None), |item| T::take(item, name, problems).map(Some))
    }
}
