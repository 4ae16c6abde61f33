//! The macros that declare configuration keys.

/// Declares a section: its struct, defaults, serde implementations and schema (`KEYS`).
///
/// ```text
/// section! {
///     struct Example {
///         attempts: u32 = 3 => optional(Int(1, 10));
///         kind as "type": Mode = Mode::Terminate => optional(Mode::KIND);
///         ca: Option<PathBuf> => guard(PATH, "every CA is trusted");
///     }
/// }
/// ```
///
/// - `as` names the key, if the field cannot have the same name.
/// - `=` gives the default. Without it, the default is that of the type.
/// - `=>` gives the schema entry. The schema check removes a value that it rejects, so the field of
///   a required key must be an `Option` or a list.
/// - `.node_specific()` on the schema entry always leaves the key out of the digest. For a path or a
///   secret, the digest records only whether it is set.
///
/// The order of the keys is their order in `config show` and in error messages.
macro_rules! section {
    (
        $(#[$section_attribute:meta])*
        struct $section:ident {$(
            $(#[$attribute:meta])*
            $field:ident $(as $name:literal)?: $type:ty $(= $default:expr)?
                => $key:expr;
        )*}
    ) => {
        $(#[$section_attribute])*
        #[derive(Clone, Debug, ::serde::Deserialize, ::serde::Serialize)]
        #[serde(default, deny_unknown_fields)]
        pub(crate) struct $section {$(
            $(#[$attribute])*
            $(#[serde(rename = $name)])?
            pub(crate) $field: $type,
        )*}

        impl Default for $section {
            fn default() -> Self {
                $section { $($field: first!($($default,)? Default::default()),)* }
            }
        }

        impl $section {
            pub(crate) const KEYS: &[Key] =
                &[$(Key { name: first!($($name,)? stringify!($field)), ..$key },)*];
        }
    };
}

/// Expands to its first argument, which gives an optional macro argument a fallback.
macro_rules! first {
    ($first:expr $(, $fallback:expr)?) => {
        $first
    };
}

/// Declares an enum whose values are keywords, and `KIND`, its schema. Aliases are the keywords of
/// other load balancers. Mistakes are rejected with their own hint.
macro_rules! keywords {
    (
        enum $enum:ident { $($variant:ident = $word:literal),* $(,)? }
        $(aliases { $($alias:literal => $target:literal),* $(,)? })?
        $(mistakes { $($($mistake:literal)|+ => $hint:literal),* $(,)? })?
    ) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, ::serde::Deserialize, ::serde::Serialize)]
        pub(crate) enum $enum {
            $(#[serde(rename = $word)] $variant,)*
        }

        impl $enum {
            pub(super) const KIND: Kind = Kind::Words(&[
                $(Word::Name($word),)*
                $($(Word::Alias($alias, $target),)*)?
                $($($(Word::Mistake($mistake, $hint),)+)*)?
            ]);
        }
    };
}

/// Declares `Rule`, `Route`, `INHERITED` and `InheritedSettings` from one table. Each entry has the
/// syntax of `section!` and starts with its scope:
///
/// - `rule` or `route`: only that section has the key.
/// - `shared`: both have the key, and validation decides how the two values combine.
/// - `inherited`: a backend setting that a route takes from its rule unless it sets the key. The
///   route's field is an `Option`.
macro_rules! rule_and_route {
    // The `@split` arms take one entry at a time, and append it to three lists: the keys of a rule,
    // the keys of a route, and the inherited keys.
    (@split [$($rule:tt)*] $route:tt $inherited:tt
        rule $parts:tt [$($entry:tt)*] $($rest:tt)*
    ) => {
        rule_and_route!(@split [$($rule)* $($entry)*;] $route $inherited $($rest)*);
    };
    (@split $rule:tt [$($route:tt)*] $inherited:tt
        route $parts:tt [$($entry:tt)*] $($rest:tt)*
    ) => {
        rule_and_route!(@split $rule [$($route)* $($entry)*;] $inherited $($rest)*);
    };
    (@split [$($rule:tt)*] [$($route:tt)*] $inherited:tt
        shared $parts:tt [$($entry:tt)*] $($rest:tt)*
    ) => {
        rule_and_route!(@split [$($rule)* $($entry)*;] [$($route)* $($entry)*;]
            $inherited $($rest)*);
    };
    // A type that is already an `Option` is not wrapped again.
    (@split $rule:tt $route:tt $inherited:tt
        inherited [$field:ident, Option<$type:ty>, $key:expr] $($rest:tt)*
    ) => {
        rule_and_route!(@split $rule $route $inherited inherited [$field, $type, $key] $($rest)*);
    };
    (@split [$($rule:tt)*] [$($route:tt)*] [$($inherited:tt)*]
        inherited [$field:ident, $type:ty, $key:expr] [$($entry:tt)*] $($rest:tt)*
    ) => {
        rule_and_route!(@split [$($rule)* $($entry)*;]
            [$($route)* $field: Option<$type> => $key;] [$($inherited)* $field: $type,] $($rest)*);
    };
    (@split [$($rule:tt)*] [$($route:tt)*] [$($field:ident: $type:ty,)*]) => {
        section! {
            /// An item of `rules:`.
            struct Rule { $($rule)* }
        }

        section! {
            /// An item of `routes:`.
            struct Route { $($route)* }
        }

        /// The names of the keys that a route inherits from its rule.
        pub(crate) const INHERITED: &[&str] = &[$(stringify!($field)),*];

        /// The inheritable settings of a rule, or the ones that a route overrides.
        #[allow(dead_code, reason = "some settings are read from the rule or route directly")]
        pub(crate) struct InheritedSettings<'a> {
            $(pub(crate) $field: Option<&'a $type>,)*
        }

        impl<'a> From<&'a Rule> for InheritedSettings<'a> {
            fn from(rule: &'a Rule) -> Self {
                InheritedSettings { $($field: (&rule.$field).into(),)* }
            }
        }

        impl<'a> From<&'a Route> for InheritedSettings<'a> {
            fn from(route: &'a Route) -> Self {
                InheritedSettings { $($field: route.$field.as_ref(),)* }
            }
        }
    };
    ($(
        $(#[$attribute:meta])*
        $scope:ident $field:ident $(as $name:literal)?: $type:ident $(<$item:ty>)?
            $(= $default:expr)? => $key:expr;
    )*) => {
        rule_and_route!(@split [] [] [] $(
            $scope [$field, $type $(<$item>)?, $key]
            [$(#[$attribute])* $field $(as $name)?: $type $(<$item>)? $(= $default)? => $key]
        )*);
    };
}
