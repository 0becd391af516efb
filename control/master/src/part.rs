//! Declares the parts of a [`Service`](crate::service::Service).

/// Declares a part, and a constructor that takes the earlier parts that it `uses`, in that order. Each other field starts
/// with its default, or with the expression after `=`, which may name those parts.
macro_rules! part {
    (@initial) => { Default::default() };
    (@initial $value:expr) => { $value };
    (
        $(#[$meta:meta])*
        pub(crate) struct $name:ident {
            uses { $($part:ident: $part_type:ty),+ $(,)? }
            $($(#[$field_meta:meta])* $visibility:vis $field:ident: $field_type:ty $(= $value:expr)?,)*
        }
    ) => {
        $(#[$meta])*
        pub(crate) struct $name {
            $($part: std::sync::Arc<$part_type>,)+
            $($(#[$field_meta])* $visibility $field: $field_type,)*
        }

        impl $name {
            pub(crate) fn new($($part: &std::sync::Arc<$part_type>),+) -> std::sync::Arc<Self> {
                std::sync::Arc::new(Self { $($field: part!(@initial $($value)?),)* $($part: std::sync::Arc::clone($part),)+ })
            }
        }
    };
}

pub(crate) use part;
