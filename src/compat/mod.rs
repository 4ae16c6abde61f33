//! The released library API, which `tidegate` exports as `base`, `net`, `traffic`, `upstream` and
//! `proxy`.
//!
//! The types here are frozen: they never gain a field or a variant. Entry points convert them to the
//! data plane's own types, which can change, and newer settings get their defaults. A type that
//! is only re-exported here is equally frozen, so copy it into this module before you change it.

/// Declares a released enum with conversions to and from `internal::$name`. A variant that the
/// internal enum gains is listed after the declaration, as `New => ClosestReleased,`.
macro_rules! frozen_enum {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident { $($(#[$doc:meta])* $variant:ident,)* }
        $($new:ident => $closest:ident,)*
    ) => {
        $(#[$attribute])*
        pub enum $name {
            $($(#[$doc])* $variant,)*
        }

        impl $name {
            /// Every variant, in declaration order.
            pub const ALL: &[$name] = &[$($name::$variant,)*];

            fn to_internal(self) -> internal::$name {
                match self {
                    $($name::$variant => internal::$name::$variant,)*
                }
            }

            fn from_internal(value: internal::$name) -> Self {
                match value {
                    $(internal::$name::$variant => $name::$variant,)*
                    $(internal::$name::$new => $name::$closest,)*
                }
            }
        }
    };
}

pub mod base;
pub mod net;
pub mod proxy;
pub mod traffic;
pub mod upstream;
