//! Generates the methods with which users change an option type, because its `#[non_exhaustive]` rules out a literal.

macro_rules! setters {
    ($type:ident { $($method:ident($field:ident: $value:ty)),+ }) => {
        impl $type {
            $(
                #[doc = concat!("Replaces [`", stringify!($type), "::", stringify!($field), "`].")]
                #[must_use]
                pub fn $method(self, $field: $value) -> Self {
                    Self { $field, ..self }
                }
            )+
        }
    };
}

pub(crate) use setters;
