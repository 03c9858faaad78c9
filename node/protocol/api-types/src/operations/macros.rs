//! Turns the rows of the list of operations into types and routes.

/// The type of an operation's request: none without parentheses.
macro_rules! request_type {
    () => {
        ()
    };
    ($request:ty) => {
        $request
    };
}

/// The first of its arguments.
macro_rules! first {
    ($first:expr $(, $other:expr)*) => {
        $first
    };
}

/// Lets each macro in the brackets append its rows, because `operations!` needs all at once.
macro_rules! collect_rows {
    ([] $($rows:tt)*) => {
        operations! { $($rows)* }
    };
    ([$next:ident $($later:ident)*] $($rows:tt)*) => {
        $next! { [$($later)*] $($rows)* }
    };
}

macro_rules! operations {
    ($(
        $(#[doc = $summary:literal])+
        $name:ident: $method:ident $path:literal $(($request:ty))? -> $response:ty,
            $class:ident, $role:ident $(($kind:ident))? $(+ $permission:ident)?,
            [$($param:ident),*], [$($error:ident),*];
    )*) => {
        /// Identifies an operation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Id {
            $($(#[doc = $summary])+ $name,)*
        }

        $(
            $(#[doc = $summary])+
            pub struct $name;

            impl Operation for $name {
                type Request = request_type!($($request)?);
                type Response = $response;
                const ID: Id = Id::$name;
            }
        )*

        /// All operations. A path with fixed words precedes one with a parameter in their place.
        pub static ROUTES: &[Route] = &[$(
            Route {
                id: Id::$name,
                name: stringify!($name),
                summary: concat!($($summary),+),
                method: Method::$method,
                path: $path,
                class: Class::$class,
                role: Role::$role,
                kind: first!($(Some(Kind::$kind),)? None),
                extra_permission: first!($(Some(ExtraPermission::$permission),)? None),
                own_params: &[$($param.info),*],
                own_errors: &[$(Code::$error),*],
                request: <request_type!($($request)?) as Request>::KIND,
                response: <$response as Response>::KIND,
            },
        )*];
    };
}
