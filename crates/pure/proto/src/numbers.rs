//! The numbers that identify a member, a term, an entry and a state of the store. Each has its own type, so that the compiler refuses
//! one in the place of another. They are printed and stored as bare numbers.

use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl $name {
            /// The largest value.
            pub const MAX: Self = Self(<$inner>::MAX);
        }

        impl From<$inner> for $name {
            fn from(number: $inner) -> Self {
                Self(number)
            }
        }

        impl From<$name> for $inner {
            fn from(number: $name) -> Self {
                number.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = std::num::ParseIntError;
            /// Reads a decimal number.
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }

        number!(@format $name: Debug Display LowerHex);
    };
    (@format $name:ident: $($format:ident)*) => {
        $(impl fmt::$format for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::$format::fmt(&self.0, f)
            }
        })*
    };
}

/// A number that counts up. A distance is a bare number.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        number!($(#[$doc])* $name($inner));

        impl $name {
            /// The value before the first one.
            pub const ZERO: Self = Self(0);

            /// The distance from `earlier`, or zero if that is later.
            pub fn since(self, earlier: Self) -> $inner {
                self.0.saturating_sub(earlier.0).max(0)
            }

            /// Adds a distance without overflow.
            pub fn saturating_add(self, distance: $inner) -> Self {
                Self(self.0.saturating_add(distance))
            }

            /// Subtracts a distance without overflow.
            pub fn saturating_sub(self, distance: $inner) -> Self {
                Self(self.0.saturating_sub(distance))
            }
        }

        impl Sub for $name {
            type Output = $inner;
            fn sub(self, earlier: Self) -> $inner {
                self.0 - earlier.0
            }
        }

        counter!(@operator $name($inner): Add add AddAssign add_assign);
        counter!(@operator $name($inner): Sub sub SubAssign sub_assign);
    };
    (@operator $name:ident($inner:ty): $operator:ident $method:ident $assignment:ident $assign:ident) => {
        impl $operator<$inner> for $name {
            type Output = Self;
            #[inline]
            fn $method(self, distance: $inner) -> Self {
                Self(self.0.$method(distance))
            }
        }

        impl $assignment<$inner> for $name {
            #[inline]
            fn $assign(&mut self, distance: $inner) {
                self.0.$assign(distance);
            }
        }
    };
}

number! {
    /// The ID of a member. Messages show it in hexadecimal.
    MemberId(u64)
}

impl MemberId {
    /// No member: no leader is known, or no vote is given.
    pub const NONE: Self = Self(0);
}

counter! {
    /// A term of raft. It has at most one leader.
    Term(u64)
}

counter! {
    /// The position of an entry in the log. The first entry has the index 1.
    LogIndex(u64)
}

counter! {
    /// A revision of the store, as clients see it.
    Revision(i64)
}
