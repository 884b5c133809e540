//! Traits and macros that convert the types of the `model` crate to and from the protobuf messages in which they are stored. The
//! other files in `record` use the macros to define a conversion by listing a type's fields. In the macros, `pb` is the module of
//! generated protobuf types, which the calling file imports.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use stratavore_model as model;
use uuid::Uuid;

use super::RecordError;

/// Converts a value to and from its protobuf form: a number, a string, bytes or a message.
pub(crate) trait Stored: Sized {
    /// The protobuf form.
    type Pb;
    /// Converts the value to its protobuf form. It does no I/O.
    fn store(&self) -> Self::Pb;
    /// Converts the protobuf form back to a value.
    fn load(stored: Self::Pb) -> Result<Self, RecordError>;
}

/// Converts a value to and from a field of a generated message. This is a separate trait from [`Stored`] because the type of the
/// field can differ from the value's protobuf form. In particular, prost wraps every nested message in an `Option`, and `None` is
/// an error if the field is required.
pub(crate) trait Field: Sized {
    /// The type of the field in the generated message.
    type Pb;
    /// Returns the value to put in the field.
    fn put(&self) -> Self::Pb;
    /// Converts the field back to a value. `name` is the field's name, for the error if the field is missing.
    fn take(field: Self::Pb, name: &'static str) -> Result<Self, RecordError>;
}

/// Converts a value that has outgrown the field in which earlier releases stored it, and now takes a second one.
pub(crate) trait Widened: Sized {
    type Later;
    type Earlier;
    fn put_both(&self) -> (Self::Later, Self::Earlier);
    fn take_either(later: Self::Later, earlier: Self::Earlier) -> Result<Self, RecordError>;
}

impl<T: Stored> Field for Option<T> {
    type Pb = Option<T::Pb>;

    fn put(&self) -> Self::Pb {
        self.as_ref().map(T::store)
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        field.map(T::load).transpose()
    }
}

impl<T: Stored> Field for Vec<T> {
    type Pb = Vec<T::Pb>;

    fn put(&self) -> Self::Pb {
        self.iter().map(T::store).collect()
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        field.into_iter().map(T::load).collect()
    }
}

/// Implements [`Stored`] and [`Field`] for a smart pointer, by converting the value that it points to.
macro_rules! impl_for_pointer {
    ($pointer:ident) => {
        impl<T: Stored> Stored for $pointer<T> {
            type Pb = T::Pb;

            fn store(&self) -> T::Pb {
                T::store(self)
            }

            fn load(stored: T::Pb) -> Result<Self, RecordError> {
                T::load(stored).map(Self::new)
            }
        }

        impl<T: Field> Field for $pointer<T> {
            type Pb = T::Pb;

            fn put(&self) -> T::Pb {
                T::put(self)
            }

            fn take(field: T::Pb, name: &'static str) -> Result<Self, RecordError> {
                T::take(field, name).map(Self::new)
            }
        }
    };
}

impl_for_pointer!(Arc);
impl_for_pointer!(Box);

/// Implements [`Stored`] and [`Field`] for a type whose protobuf field is not wrapped in an `Option`. `$store` and `$load` are
/// the functions that convert to and from the protobuf form.
macro_rules! scalar {
    ($type:ty as $pb:ty: $store:expr, $load:expr) => {
        impl Stored for $type {
            type Pb = $pb;

            fn store(&self) -> $pb {
                $store(self)
            }

            fn load(stored: $pb) -> Result<Self, RecordError> {
                $load(stored)
            }
        }

        impl Field for $type {
            type Pb = $pb;

            fn put(&self) -> $pb {
                self.store()
            }

            fn take(field: $pb, _: &'static str) -> Result<Self, RecordError> {
                Self::load(field)
            }
        }
    };
}

/// Implements [`Stored`] and [`Field`] for types that protobuf stores unchanged.
macro_rules! stored_unchanged {
    ($($type:ty),*) => { $(scalar!($type as $type: Clone::clone, Ok);)* };
}

/// Implements [`Stored`] and [`Field`] for types that are stored as strings and parsed when they are loaded. `$description`
/// describes the type in the error if parsing fails.
macro_rules! stored_as_string {
    ($($type:ident $description:literal,)*) => {
        $(scalar!(model::$type as String: ToString::to_string, |text: String| {
            text.parse().map_err(|_| RecordError::Invalid($description))
        });)*
    };
}

stored_unchanged!(bool, i32, u32, u64, String, BTreeMap<String, String>, BTreeMap<String, u64>);
stored_as_string! {
    Actor "identity",
    ClusterId "cluster id",
    HostId "host id",
    HostName "host name",
    ProjectName "project name",
    RunnerId "runner id",
    RunnerName "runner name",
    TokenId "token id",
    UserName "user name",
}
scalar!(model::event::EventKind as String: ToString::to_string, |text: String| {
    text.parse().map_err(|_| RecordError::Unknown("kind of event"))
});
scalar!(Cow<'static, str> as String: |text: &Self| text.clone().into_owned(), |text: String| Ok(text.into()));
scalar!(model::Millis as u64: |time: &Self| time.0, |ms| Ok(Self(ms)));
scalar!(model::NodeId as u64: |node: &Self| node.0, |id| Ok(Self(id)));
scalar!(Vec<u8> as Bytes: |bytes: &Self| Bytes::copy_from_slice(bytes), |bytes: Bytes| Ok(bytes.into()));
scalar!(model::SecretBytes as Bytes: |secret: &Self| Bytes::copy_from_slice(secret.reveal()), |bytes: Bytes| {
    Ok(Self::new(bytes.into()))
});
scalar!(Uuid as Bytes: |id: &Self| Bytes::copy_from_slice(id.as_bytes()), |bytes: Bytes| {
    Self::from_slice(&bytes).map_err(|_| RecordError::Invalid("request id"))
});
scalar!([u8; 16] as Bytes: |nonce: &Self| Bytes::copy_from_slice(nonce), |bytes: Bytes| {
    (*bytes).try_into().map_err(|_| RecordError::Invalid("nonce"))
});
scalar!([u8; 32] as Bytes: |hash: &Self| Bytes::copy_from_slice(hash), |bytes: Bytes| {
    (*bytes).try_into().map_err(|_| RecordError::Invalid("hash"))
});

/// Implements [`Stored`] and [`Field`] for an enum that is stored as a protobuf enum, that is, as a number. The number 0
/// (protobuf's default) is never written. Loading an unknown number fails with an error that contains `$description`.
macro_rules! numbered {
    ($model:ty as $pb:ident, $description:literal, [$($variant:ident),* $(,)?]) => {
        scalar!($model as i32: |value: &Self| match value {
            $(Self::$variant => pb::$pb::$variant as i32,)*
        }, |number| match pb::$pb::try_from(number) {
            $(Ok(pb::$pb::$variant) => Ok(Self::$variant),)*
            _ => Err(RecordError::Unknown($description)),
        });
    };
}

/// Implements [`Stored`] and [`Field`] for a struct that is stored as a message. Each item in the field list has one of four
/// forms:
///
/// - `a`: the field has this name in the struct and in the message.
/// - `a: b`: the struct's field `a` is the message's field `b`.
/// - `a: T { c: d }`: the field `a` is a nested struct `T`, whose field `c` is stored directly in the message's field `d`. Its last
///   field can be [`Widened`], and then follows a semicolon: `; e: f | g`.
/// - `a | b`: the field `a` is [`Widened`], and earlier releases know only the message's field `b`.
///
/// The rules that start with `@` are internal, and process one item at a time. They accumulate the body of a struct pattern in
/// `$pattern`, the names of the message's fields in `$names`, and the widened pairs in `$pairs`. The last rule generates the code.
macro_rules! message {
    ($model:ty as $pb:ident { $($fields:tt)* }) => { message!(@ $model, $pb, [] [] [] $($fields)*); };
    (@ $model:ty, $pb:ident, [$($pattern:tt)*] [$($names:ident)*] [$($pairs:tt)*]
        $field:ident: $inner:ident { $($part:ident: $name:ident),* $(; $split:ident: $first:ident | $second:ident)? } $(, $($rest:tt)*)?) => {
        message!(@ $model, $pb, [$($pattern)* $field: model::$inner { $($part: $name,)* $($split: $first)? },] [$($names)* $($name)*]
            [$($pairs)* $(($first $second))?] $($($rest)*)?);
    };
    (@ $model:ty, $pb:ident, [$($pattern:tt)*] [$($names:ident)*] [$($pairs:tt)*] $field:ident: $name:ident $(, $($rest:tt)*)?) => {
        message!(@ $model, $pb, [$($pattern)* $field: $name,] [$($names)* $name] [$($pairs)*] $($($rest)*)?);
    };
    (@ $model:ty, $pb:ident, [$($pattern:tt)*] [$($names:ident)*] [$($pairs:tt)*] $field:ident | $earlier:ident $(, $($rest:tt)*)?) => {
        message!(@ $model, $pb, [$($pattern)* $field,] [$($names)*] [$($pairs)* ($field $earlier)] $($($rest)*)?);
    };
    (@ $model:ty, $pb:ident, [$($pattern:tt)*] [$($names:ident)*] [$($pairs:tt)*] $field:ident $(, $($rest:tt)*)?) => {
        message!(@ $model, $pb, [$($pattern)* $field,] [$($names)* $field] [$($pairs)*] $($($rest)*)?);
    };
    (@ $model:ty, $pb:ident, [$($pattern:tt)*] [$($names:ident)*] [$(($widened:ident $earlier:ident))*]) => {
        impl Stored for $model {
            type Pb = pb::$pb;

            fn store(&self) -> pb::$pb {
                let Self { $($pattern)* } = self;
                $(let ($widened, $earlier) = $crate::record::fields::Widened::put_both($widened);)*
                pb::$pb { $($names: Field::put($names),)* $($widened, $earlier,)* }
            }

            fn load(stored: pb::$pb) -> Result<Self, RecordError> {
                let pb::$pb { $($names,)* $($widened, $earlier,)* } = stored;
                $(let $names = Field::take($names, stringify!($names))?;)*
                $(let $widened = $crate::record::fields::Widened::take_either($widened, $earlier)?;)*
                Ok(Self { $($pattern)* })
            }
        }

        impl Field for $model {
            type Pb = Option<pb::$pb>;

            fn put(&self) -> Option<pb::$pb> {
                Some(self.store())
            }

            fn take(field: Option<pb::$pb>, name: &'static str) -> Result<Self, RecordError> {
                Self::load(field.ok_or(RecordError::Missing(name))?)
            }
        }
    };
}

/// Implements [`Field`] for an enum that is stored as a protobuf `oneof`. Each variant in square brackets has the same name in the
/// enum as in the `oneof`. The other variants are listed after the brackets: `A as B` means that the enum's variant `A` is called
/// `B` in the `oneof`.
///
/// A `oneof` decodes as `None` if a newer release has written a variant that this release does not know. Loading then fails with
/// an error that contains `$description`.
macro_rules! choice {
    ($model:ty as $($pb:ident)::+, $description:literal, [$($variant:ident),* $(,)?] $(, $renamed:ident as $stored:ident)*) => {
        impl Field for $model {
            type Pb = Option<$($pb)::+>;

            fn put(&self) -> Self::Pb {
                use $($pb)::+ as Pb;
                Some(match self {
                    $(Self::$variant(value) => Pb::$variant(value.store()),)*
                    $(Self::$renamed(value) => Pb::$stored(value.store()),)*
                })
            }

            fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
                use $($pb)::+ as Pb;
                Ok(match field.ok_or(RecordError::Unknown($description))? {
                    $(Pb::$variant(value) => Self::$variant(Stored::load(value)?),)*
                    $(Pb::$stored(value) => Self::$renamed(Stored::load(value)?),)*
                })
            }
        }
    };
}

pub(super) use {choice, message, numbered, scalar};
