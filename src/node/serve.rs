//! Connects admin operations to their handlers, which each feature keeps in its own files.

use std::sync::Arc;

use super::instance::Node;
use crate::admin::node_api::ApiFuture;
use crate::admin::operations::{Operation, Reply};

/// An operation that a node handles. `serve!` implements it.
pub(super) trait Serve: Operation {
    fn serve(node: Arc<Node>, request: Self::Request) -> ApiFuture<'static, Reply<Self>>;
}

/// Defines handlers as `Operation, ... => |node, request| result;`. The result may use `.await`.
macro_rules! serve {
    ($($($operation:ident),+ => |$node:ident, $request:pat_param| $result:expr;)+) => {$($(
        impl $crate::node::serve::Serve for $crate::admin::operations::$operation {
            fn serve(
                $node: std::sync::Arc<Node>,
                $request: Self::Request,
            ) -> $crate::admin::node_api::ApiFuture<'static, $crate::admin::operations::Reply<Self>> {
                Box::pin(async move { $result })
            }
        }
    )+)+};
}

pub(super) use serve;
