//! Enumerations with a name for the API and for people.

/// Converts between an enumeration and its names, and compares strings with it.
///
/// `name` is `const` only on request, because the signatures of released enumerations are frozen.
macro_rules! enum_names {
    ($name:ident { $($variant:ident = $text:literal,)* } $($constness:ident)?) => {
        impl $name {
            /// The name in texts and JSON.
            pub $($constness)? fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// The value with this name; `None` for an unknown one, which a newer version may send.
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $($text => Some(Self::$variant),)* _ => None }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }

        // The string is always on the left: a second `PartialEq` on a released enum would break type inference.
        impl PartialEq<$name> for String {
            fn eq(&self, value: &$name) -> bool {
                self == value.name()
            }
        }

        impl PartialEq<$name> for &str {
            fn eq(&self, value: &$name) -> bool {
                *self == value.name()
            }
        }
    };
}

/// An enumeration that is sent by name.
macro_rules! word_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($variant,)* }

        impl $name {
            /// Every value.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];
        }

        enum_names!($name { $($variant = $text,)* } const);

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.name().into()
            }
        }
    };
}

/// An enumeration that also has a number for the wire.
macro_rules! named_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $number:literal $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name { $($(#[$vdoc])* $variant = $number,)* }

        impl $name {
            /// Every value, in the order of the numbers.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The number in the protocol and in the log; never reused.
            pub fn number(self) -> u8 {
                self as u8
            }

            /// The value with this number.
            pub fn from_number(number: i32) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)* _ => None }
            }
        }

        enum_names!($name { $($variant = $text,)* });
    };
}
