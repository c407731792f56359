//! Flags are the options of a request that are parameters of its URL, such as `?view=true`.
//!
//! A node refuses an unknown field in a body, but ignores an unknown parameter. So an option is a flag if the response of an older node is
//! still useful without it.

use std::borrow::Cow;

/// Declares the flags of a request. Each parameter has the name of its field.
macro_rules! flags {
    ($(#[doc = $about:literal])+ pub struct $name:ident { $($(#[doc = $doc:literal])+ pub $field:ident: $type:ty,)+ }) => {
        $(#[doc = $about])+
        #[derive(Clone, Copy, Debug, Default)]
        pub struct $name {
            $($(#[doc = $doc])+ pub $field: $type,)+
        }

        impl $name {
            /// Reads the part of a URL after the `?`.
            pub fn parse(parameters: &str) -> $name {
                $name { $($field: crate::flags::read(parameters, stringify!($field)),)+ }
            }

            /// Appends the flags that are set to a path.
            pub fn append_to(self, path: &str) -> String {
                crate::path::with_query(path, &[$((stringify!($field), crate::flags::Flag::text(self.$field)),)+])
            }
        }
    };
}

pub(crate) use flags;

/// The type of one flag. A missing flag has the default value.
pub(crate) trait Flag: Default {
    fn parse(text: &str) -> Self;

    /// `None` for the default value.
    fn text(self) -> Option<&'static str>;
}

impl Flag for bool {
    fn parse(text: &str) -> bool {
        is_true(text)
    }

    fn text(self) -> Option<&'static str> {
        self.then_some("true")
    }
}

pub(crate) fn read<T: Flag>(parameters: &str, name: &str) -> T {
    first_value(parameters, name).map(|text| T::parse(&text)).unwrap_or_default()
}

/// The value of a parameter. The first of several values counts, as in Go.
pub fn first_value<'a>(parameters: &'a str, name: &str) -> Option<Cow<'a, str>> {
    form_urlencoded::parse(parameters.as_bytes()).find(|(found, _)| found == name).map(|(_, value)| value)
}

/// Whether a flag is set, as Kubernetes reads it: present and not false.
pub fn is_true(value: &str) -> bool {
    !matches!(value, "false" | "False" | "FALSE" | "f" | "F" | "0")
}

#[cfg(test)]
mod tests {
    use crate::queries::impact::{ImpactFlags, WantedPlan};

    #[test]
    fn node_reads_the_flags_that_a_client_writes() {
        for parameters in
            ["plan=only&advice=true", "plan=true", "observed=true&decisive=true", "effects=true&risk=true"]
        {
            assert_eq!(ImpactFlags::parse(parameters).append_to("/x"), format!("/x?{parameters}"));
        }
        assert_eq!(ImpactFlags::default().append_to("/x"), "/x");
    }

    #[test]
    fn first_value_counts_and_unknown_flags_are_ignored() {
        let flags = ImpactFlags::parse("later=true&advice&risk=0&risk=true&plan=");

        assert_eq!((flags.advice, flags.risk, flags.plan), (true, false, WantedPlan::None));
    }
}
