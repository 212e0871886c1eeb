//! Every RPC that a master serves, defined once, in `table.rs`.
//!
//! An *order* is an operator's change that goes through the log. Its row also yields the master's handler
//! (`order_handlers!`), the REST route with its OpenAPI entry ([`ORDERS`]), and the SDK's call ([`Order`]).

mod rest;
mod table;
#[cfg(feature = "rpc")]
mod transport;

use proffer_types::Object;
use proffer_types::access::Permission;
use proffer_types::call::Call;

use crate::Malformed;
use crate::admin::v1 as pb;
pub use rest::{Field, FromValue, Given, Kind, Operation, Value};
pub use table::{ORDERS, Rpc, orders};
#[cfg(feature = "rpc")]
pub use transport::send;

/// Largest body of a request to a framework's API.
pub const API_BODY_BYTES_MAX: usize = 16 << 20;
/// Largest message of most calls.
const BYTES_MAX: usize = 256 << 10;

/// How a call is limited under load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Never refused for load: bounded by what exists in the cluster.
    Vital,
    /// Launches and operators' changes.
    Write,
    Read,
    /// Lasts as long as its caller wants: bounded by a master's connections to agents and frameworks.
    Carried,
}

/// A row of the table.
#[derive(Clone, Copy)]
struct Row {
    path: &'static str,
    permission: Permission,
    class: Class,
    takes_stream: bool,
    gives_stream: bool,
    mutates: bool,
}

impl Row {
    const fn new(path: &'static str, permission: Permission, class: Class) -> Self {
        Self { path, permission, class, takes_stream: false, gives_stream: false, mutates: false }
    }
}

impl Rpc {
    /// The path under which it is called.
    pub fn path(self) -> &'static str {
        self.row().path
    }

    /// The permission that its caller needs.
    pub fn permission(self) -> Permission {
        self.row().permission
    }

    /// The permission that is checked before the message is read. Secrets need another one than the rest of their methods.
    pub fn first_permission(self) -> Permission {
        match self {
            Self::ChangeAccess | Self::GetAccess => Permission::Reflect,
            other => other.permission(),
        }
    }

    /// What the permission is needed for, as far as the method tells. The handler checks the object that a request names.
    pub fn object(self) -> Object<'static> {
        match self.permission() {
            Permission::ChangeAgents | Permission::ChangeRoles | Permission::ChangeMasters => Object::Cluster,
            _ => Object::Any,
        }
    }

    /// How it is limited under load.
    pub fn class(self) -> Class {
        self.row().class
    }

    /// Largest message it takes, in bytes.
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Accept => 16 << 20,
            // With room for the encoding of keys and values. An agent lists what it holds in parts of 1 MiB.
            Self::PutState | Self::Seal | Self::Unseal | Self::Session | Self::Standby => 4 << 20,
            Self::SetDemand | Self::RunBackupJob => 1 << 20,
            Self::CallApi => API_BODY_BYTES_MAX + BYTES_MAX,
            _ => BYTES_MAX,
        }
    }

    /// Whether its caller sends a stream: such a body may stay open indefinitely, but not in the middle of a message.
    pub fn takes_stream(self) -> bool {
        self.row().takes_stream
    }

    /// Whether it responds with a stream.
    pub fn gives_stream(self) -> bool {
        self.row().gives_stream
    }

    /// Whether it may have taken effect although its caller's deadline has passed.
    pub fn mutates(self) -> bool {
        self.row().mutates
    }

    /// Its REST route, if it is an order.
    pub fn operation(self) -> Option<&'static Operation> {
        ORDERS.iter().find(|operation| operation.rpc == self)
    }
}

/// The request message of an order.
pub trait Order: prost::Message + Sized + 'static {
    /// Its method.
    const RPC: Rpc;
    /// The cluster version that it needs.
    const SINCE: u32;
    /// Its name in errors, such as `kill a task`.
    const WHAT: &'static str;

    /// Sets the header that makes retries idempotent, and encodes the request.
    fn encode_with(self, call: pb::AdminCall) -> Encoded;

    /// Validates the request.
    fn parse(self) -> Result<Call, Malformed>;
}

/// The request of any order, encoded.
#[derive(Clone, Debug)]
pub struct Encoded(pub Vec<u8>);

/// The response to any order: all of them have this one field.
pub type Committed = pb::KillTaskResponse;

macro_rules! rpcs {
    (
        methods { $($service:literal {
            $($rpc:ident $(= $method:ident)?: $action:ident, $class:ident $(, $flag:ident)*;)*
        })* }
        orders { $(
            $order:ident($request:ident, $response:ident) = $handler:ident:
                $permission:ident, $load:ident, $since:expr, $what:literal;
            $route:literal $id:literal $summary:literal { $($field:ident: $kind:ident $text:literal,)* }
                => |$given:ident| { $($name:ident: $value:expr,)* }
        )* }
    ) => {
        use super::{Class, Encoded, Field, Operation, Order, Row};

        /// A method of a service.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Rpc { $($($rpc,)*)* $($order,)* }

        impl Rpc {
            /// Every method.
            pub const ALL: &'static [Self] = &[$($(Self::$rpc,)*)* $(Self::$order,)*];

            /// The method of this path.
            pub fn of(path: &str) -> Option<Self> {
                match path {
                    $($(rpcs!(@path $service $($method)? $rpc) => Some(Self::$rpc),)*)*
                    $(rpcs!(@path "proffer.admin.v1.AdminService" $order) => Some(Self::$order),)*
                    _ => None,
                }
            }

            pub(super) fn row(self) -> Row {
                use proffer_types::access::Permission;
                match self {
                    $($(Self::$rpc => Row {
                        $($flag: true,)*
                        ..Row::new(rpcs!(@path $service $($method)? $rpc), Permission::$action, Class::$class)
                    },)*)*
                    $(Self::$order => Row {
                        mutates: true,
                        ..Row::new(rpcs!(@path "proffer.admin.v1.AdminService" $order), Permission::$permission, Class::$load)
                    },)*
                }
            }
        }

        /// The REST routes of all orders.
        pub static ORDERS: &[Operation] = &[$(Operation {
            rpc: Rpc::$order,
            since: $since,
            id: $id,
            summary: $summary,
            path: $route,
            fields: &[$(Field { name: stringify!($field), kind: $kind, text: $text },)*],
            request: |call, $given| Ok(pb::$request { call: None, $($name: $value,)* }.encode_with(call)),
        },)*];

        /// The request messages of all orders.
        pub mod orders {
            pub use crate::admin::v1::{$($request,)*};
        }

        $(impl Order for pb::$request {
            const RPC: Rpc = Rpc::$order;
            const SINCE: u32 = $since;
            const WHAT: &'static str = $what;

            fn encode_with(self, call: pb::AdminCall) -> Encoded {
                Encoded(prost::Message::encode_to_vec(&Self { call: Some(call), ..self }))
            }

            fn parse(self) -> Result<proffer_types::call::Call, crate::Malformed> {
                from_proto::$handler(self)
            }
        })*

        /// Implements the orders of `AdminService` by `self.order(request)`, which returns the view after the change.
        #[macro_export]
        macro_rules! order_handlers {
            () => {$(
                // What `async_trait` would generate, which does not look into macros.
                fn $handler<'this, 'future>(
                    &'this self,
                    request: tonic::Request<$crate::admin::v1::$request>,
                ) -> std::pin::Pin<Box<
                    dyn Future<Output = Result<tonic::Response<$crate::admin::v1::$response>, tonic::Status>> + Send + 'future,
                >>
                where
                    'this: 'future,
                    Self: 'future,
                {
                    Box::pin(async move {
                        let view = Some(self.order(request).await?);
                        Ok(tonic::Response::new($crate::admin::v1::$response { view }))
                    })
                }
            )*};
        }
    };
    (@path $service:literal $method:ident $($rpc:ident)?) => { concat!("/", $service, "/", stringify!($method)) };
}
use rpcs;
