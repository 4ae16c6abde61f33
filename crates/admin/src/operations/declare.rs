//! The parts of an operation, and the macro that declares them.

use futures_util::future::BoxFuture;
use hyper::{HeaderMap, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::OperationId;
use crate::api::commands::{CommandError, MAX_BODY_BYTES};
use crate::api::credentials::TokenRole;
use crate::guard::Rejection;
use crate::query::Query;
use crate::server::response::{HttpResponse, json};

/// A JSON endpoint of the admin API.
pub trait Operation: 'static {
    /// The parsed query and body.
    type Request: Send;
    /// The body of a successful response.
    type Response: Serialize + DeserializeOwned + Send;
    /// Identifies the operation at run time.
    const ID: OperationId;
    /// Encodes the handler's result.
    const RESPOND: fn(&Input<'_>, Self::Response) -> HttpResponse =
        |_, response| json(Self::ID.spec().status, &response);
}

/// The result of the operation `O`.
pub type Reply<O> = Result<<O as Operation>::Response, CommandError>;

/// The node's side of the operation `O`.
pub trait Handler<O: Operation> {
    /// Runs an authorized request on the control runtime.
    fn handle(&self, request: O::Request) -> BoxFuture<'_, Reply<O>>;
}

/// An authorized HTTP request.
pub struct Input<'a> {
    pub(crate) query: &'a Query,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) body: &'a [u8],
    /// Why the dashboard is read-only for this client, if it is.
    pub(crate) read_only: Option<Rejection>,
    pub(crate) role: &'a TokenRole,
}

/// What an operation does. This determines its method and its authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Changes nothing, and uses GET.
    Read,
    /// Changes nothing, but uses POST for its parameters, for example to keep a secret out of the URL.
    Lookup,
    /// Makes a change, which delays the handover of an upgrade.
    Change,
    /// Changes the shared configuration, which always requires the token.
    Reconfigure,
    /// Starts an upgrade.
    Replace,
}

/// How an operation appears in HTTP and in the OpenAPI file.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The request path.
    pub path: &'static str,
    /// What the operation does.
    pub effect: Effect,
    /// The status of a successful response.
    pub status: StatusCode,
    /// The schema of the request body. Without it, the body is not read.
    pub body: Option<&'static str>,
    /// The size limit of the request body.
    pub max_bytes: usize,
    /// The schema of the response. The default is the name of its type.
    pub schema: &'static str,
}

impl Spec {
    pub(super) fn new(effect: Effect, path: &'static str, schema: &'static str) -> Spec {
        let (status, max_bytes) = (StatusCode::OK, MAX_BODY_BYTES);
        Spec { path, effect, status, body: None, max_bytes, schema }
    }

    /// The request method.
    pub fn method(self) -> Method {
        if self.effect == Effect::Read { Method::GET } else { Method::POST }
    }
}

/// Declares the views, and then the other operations. The comment is the OpenAPI summary.
///
/// ```text
/// Name -> Response: "path" as NameBetweenNodes;
/// Name(Request) -> Response: Effect "path" { fields of Spec } parser [, encoder];
/// ```
macro_rules! operations {
    (views { $(#[doc = $doc:tt] $name:ident -> $response:ty: $path:literal as $view:ident;)* } $($rest:tt)*) => {
        /// A read-only description of a node. With `?nodes=all`, a node also collects it from its
        /// peers. The variant names are part of the protocol between nodes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum View { $(#[doc = $doc] $view,)* }

        impl View {
            /// The view that the operation `id` returns, if any.
            pub fn of(id: OperationId) -> Option<View> {
                match id { $(OperationId::$name => Some(View::$view),)* _ => None }
            }

            /// Returns this view of `node` as JSON.
            pub async fn read(self, node: &dyn Handlers) -> Result<Box<RawValue>, CommandError> {
                let json = match self {
                    $(View::$view => to_raw_value(&Handler::<$name>::handle(node, ()).await?),)*
                };
                json.map_err(|error| CommandError::Unavailable(error.to_string()))
            }
        }

        operations! { $(#[doc = $doc] $name(()) -> $response: Read $path {} |_| Ok(());)* $($rest)* }
    };
    ($(
        #[doc = $doc:tt] $name:ident($request:ty) -> $response:ty: $effect:ident $path:literal
        { $($field:ident: $value:expr),* } $parse:expr $(, $respond:expr)?;
    )*) => {
        $(
            #[doc = $doc]
            pub struct $name;

            impl $name {
                /// The request path.
                pub const PATH: &'static str = $path;
                const PARSE: Parser<$request> = $parse;
            }

            impl Operation for $name {
                type Request = $request;
                type Response = $response;
                const ID: OperationId = OperationId::$name;
                $(const RESPOND: fn(&Input<'_>, Self::Response) -> HttpResponse = $respond;)?
            }
        )*

        /// A node that handles every operation.
        pub trait Handlers: Send + Sync $(+ Handler<$name>)* {}

        /// One of the operations.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum OperationId { $(#[doc = $doc] $name,)* }

        impl OperationId {
            /// All operations, with their summaries.
            pub const ALL: &'static [(Self, &'static str)] = &[$((Self::$name, $doc)),*];

            /// How the operation appears in HTTP.
            pub fn spec(self) -> Spec {
                match self {
                    $(Self::$name => Spec {
                        $($field: $value,)*
                        ..Spec::new(Effect::$effect, $path, stringify!($response))
                    },)*
                }
            }

            /// Parses the request, calls the handler and encodes its result.
            pub(super) async fn run(
                self,
                input: &Input<'_>,
                node: &dyn Handlers,
            ) -> Result<HttpResponse, CommandError> {
                match self {
                    $(Self::$name => {
                        let reply = $name::PARSE(input).map(|r| Handler::<$name>::handle(node, r))?;
                        reply.await.map(|response| $name::RESPOND(input, response))
                    })*
                }
            }
        }
    };
}

pub(super) use operations;
